"""The Django app: `"relay.django"` in `INSTALLED_APPS`. `apps.py` connects its parts; see docs/writing/django.md.

No module here may be named `tasks`: Celery imports that module of every app, also where Django has no tasks framework.
"""
