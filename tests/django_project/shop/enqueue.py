"""Enqueues each kind of task, and prints the id of the one that describes itself."""

import asyncio
from datetime import timedelta

from django.db import transaction
from django.utils import timezone

from shop.elsewhere import query
from shop.tasks import describe, fail, wait

with transaction.atomic():
    describe.enqueue("rolled back")
    transaction.set_rollback(True)
with transaction.atomic():
    past = timezone.now().replace(year=2024, day=1)
    print(describe.using(queue_name="mail", priority=7, run_after=past).enqueue((1, 2.5), "ü", task={"a": None}).id)
    describe.using(run_after=timezone.now() + timedelta(hours=1)).enqueue("later")
    fail.enqueue()
query.enqueue()
asyncio.run(wait.aenqueue("me"))
