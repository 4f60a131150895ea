"""A Django project in one file, for real web servers and other libraries. MODULE names the source of its `Celery`."""

import asyncio
import json
import os
from importlib import import_module

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import Http404, HttpResponse
from django.urls import path

settings.configure(
    DATABASES={"default": json.loads(os.environ["DATABASE"])},
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    SECRET_KEY="test",
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
)
asgi, wsgi = get_asgi_application(), get_wsgi_application()
app = import_module(os.environ["MODULE"]).Celery(broker=os.environ["BROKER_URL"])
app.conf.outbox_timeout = 30


@app.task
def note(_):
    pass


def echo(number):
    with connection.cursor() as cursor:
        cursor.execute("select %s, pg_sleep(0.02)", [number])
        return cursor.fetchone()[0]


def sync_view(request, number):
    note.delay(number)
    return HttpResponse(echo(number))


async def async_view(request, number):
    answer = await sync_to_async(echo)(number)
    await asyncio.sleep(0.1)  # The other requests take the rest of Django's pool.
    note.delay(number)
    return HttpResponse(answer)


def missing(request):
    from rest_framework.views import APIView

    class View(APIView):
        def get(self, request):
            raise Http404

        def finalize_response(self, *args, **kwargs):
            note.delay(404)
            return super().finalize_response(*args, **kwargs)

    return View.as_view()(request)


def preloaded():
    note.delay(-1)
    return wsgi


urlpatterns = [path("sync/<int:number>", sync_view), path("async/<int:number>", async_view), path("missing", missing)]
