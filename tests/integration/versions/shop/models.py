from shop import tasks  # noqa: F401 - a project imports its Celery app when Django starts
