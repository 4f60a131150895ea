"""The option `--running` of `relay messages list` and `relay messages cancel`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from relay.commands.output import LONGEST_ERROR, LONGEST_TEXT, age, confirm, print_json, print_notice, print_page
from relay.errors import RelayError, UsageError
from relay.runtime.terminal import counted, cut

if TYPE_CHECKING:
    from relay.admin.messages import Filters
    from relay.admin.running import RunningJob
    from relay.database.connection import Database

TITLES = ("ID", "SINK", "KIND", "KEY", "STATE", "AGE", "ATTEMPT", "RELAY")


def list_jobs(database: Database, filters: Filters, *, limit: int | None, after: int, as_json: bool) -> None:
    """Print up to `limit` of the running jobs that match `filters`."""
    if after:
        raise UsageError("expected --running without --after: it lists the oldest jobs first, and --all lists all")
    jobs = _find(database, filters)
    print_page(iter(jobs[:limit]), limit, TITLES, _row, as_json=as_json, if_empty="no job has run for over a second")
    if len(jobs[:limit]) < len(jobs):
        print_notice("there are more: --all")


def cancel_jobs(database: Database, filters: Filters, *, yes: bool, dry_run: bool, as_json: bool) -> None:
    """Cancel the running jobs that match `filters`, and print the result.

    Raises:
        RelayError: jobs were named by id, and not all of them were cancelled.
    """
    from relay.admin.running import cancel

    jobs = _find(database, filters)
    if jobs and not (yes or dry_run):
        confirm(f"Stop {counted(len(jobs), 'running job')}, never to run again?")
    cancelled_jobs = [job for job in jobs if dry_run or cancel(database, job.relay, job.number)]
    too_late = len(jobs) - len(cancelled_jobs)
    if as_json:
        skipped_counts = {"too_late": too_late, "in_doubt": 0, "in_order": 0}
        print_json(
            {
                "matched": len(jobs),
                "cancelled": 0 if dry_run else len(cancelled_jobs),
                **skipped_counts,
                "dry_run": dry_run,
            }
        )
    else:
        click.echo(f"{'would cancel' if dry_run else 'cancelled'} {counted(len(cancelled_jobs), 'running job')}")
        if too_late:
            click.echo(f"{counted(too_late, 'job')} not cancelled: too late, the run has ended")
        if cancelled_jobs and not dry_run:
            print_notice("relay messages list --running shows a cancelled job until it has ended")
    cancelled_ids = {name for job in cancelled_jobs for name in (job.id, job.message_id)}
    requested_ids = [*(filters.ids or ()), *(filters.message_ids or ())]
    if missing := [str(name) for name in requested_ids if name not in cancelled_ids]:
        raise RelayError(
            f"expected jobs that are listed as running, got others: {cut(', '.join(missing), LONGEST_ERROR)}; to "
            "cancel a message that waits, leave out --running"
        )


def _find(database: Database, filters: Filters) -> list[RunningJob]:
    """Return the jobs that match."""
    from relay.admin import messages, running

    if filters != messages.Filters(**{name: getattr(filters, name) for name in running.FILTERS}):
        raise UsageError("expected --running only with ids, --sink, --kind or --key, got another filter")
    return running.listed(database, filters)


def _row(job: RunningJob) -> tuple[str, ...]:
    names = (str(job.id or job.message_id), job.sink, cut(job.kind, LONGEST_TEXT), cut(job.key or "", LONGEST_TEXT))
    return (*names, "stopping" if job.cancelled else "running", age(job.running_seconds), str(job.attempt), job.relay)
