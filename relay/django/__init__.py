"""The Django app: `"relay.django"` in `INSTALLED_APPS`. `apps.py` connects its parts; see docs/writing/django.md.

No module here may be named `tasks`, because Celery imports that module from every app, even if the installed Django has
no tasks framework.
"""
