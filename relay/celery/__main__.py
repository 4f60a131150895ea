"""The command `python -m relay.celery`, which checks that an application can write tasks to the outbox."""

import sys
from argparse import ArgumentParser

from celery.app.utils import find_app

from relay.celery import Celery
from relay.errors import CheckFailed


def main() -> int:
    parser = ArgumentParser("python -m relay.celery", description="Write a task to the outbox, and roll it back.")
    parser.add_argument("app", metavar="APP", help="the Celery app, as you give it to `celery -A`")
    name = parser.parse_args().app
    try:
        app = find_app(name)
    except (ImportError, AttributeError) as error:
        parser.error(f"cannot load {name}: {error}")
    if isinstance(app, Celery):
        app.loader.import_default_modules()
        problems = app.outbox_check()
    else:
        problems = [f"{name}: expected an app of the class relay.celery.Celery, got {app.__class__.__name__}"]
    sys.stdout.write("\n".join(problems or ["A task was written to the outbox, and rolled back."]) + "\n")
    return CheckFailed.exit_code if problems else 0


if __name__ == "__main__":
    sys.exit(main())
