"""`relay cutover`: moves a percentage of an adopted queue's jobs to its sink, or rolls the migration back."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import click

from relay.commands import Globals
from relay.commands.adoptions import adoption_of, sink_settings, skipped_line, utc
from relay.commands.connection import database_of
from relay.commands.migration_steps import FIRST_STEPS, FULL_SHARE_STEPS, LAST_STEPS, print_steps
from relay.commands.options import Percent, reason
from relay.commands.output import age, confirm, print_json, print_notice, print_result
from relay.commands.ramp import print_tallies, ramp
from relay.commands.recover import recover
from relay.commands.resend import resend
from relay.errors import CheckFailed, RelayError, UsageError
from relay.runtime.terminal import counted, one_line, print_table, progress

if TYPE_CHECKING:
    from relay.adopt.cutover.new_workers import Concern
    from relay.adopt.cutover.status import CutoverStatus, Leaks
    from relay.config.adoptions import AdoptionSettings
    from relay.database.connection import Database


@click.group()
def cutover() -> None:
    """Gradually move an adopted queue to its sink, or roll it back."""


cutover.add_command(ramp)
cutover.add_command(recover)
cutover.add_command(resend)


@cutover.command()
@click.argument("name")
@reason()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def start(options: Globals, name: str, as_json: bool) -> None:
    """Start a cut-over at a rollout percentage of 0.

    NAME is the adoption. Relays take none of its jobs until you raise the percentage.

    As a test, the command first moves and returns a few jobs in a transaction that it rolls back. If the test fails, or
    a grant is missing, the cut-over does not start.
    """
    from relay.adopt.cutover import head_start, steps
    from relay.adopt.cutover.status import log_counts

    with adoption_of(options, name) as (database, adoption, sink):
        settings = options.usable().sinks.get(sink)
        log_counts(database, adoption, steps.start(database, adoption, print_notice), print_notice, settings)
        for caution in (*adoption.adapter.cautions(), *head_start.questions(adoption)):
            print_notice(f"warning: {caution}")
    step = f"existing workers run every job. Next: relay cutover set {name} 10"
    if adoption.is_bridge:
        step = f"relays send no rows yet. Stop the table's old reader, and then run: relay cutover set {name} 100"
    text = f'the cut-over "{name}" has started: {step}'
    print_result(text, {"adoption": name, "share": 0}, as_json=as_json)
    if not as_json:
        print_steps(adoption, FIRST_STEPS)


@cutover.command()
@click.argument("name")
@click.option("--off", is_flag=True, help="Stop copying, and discard unsent copies.")
@reason()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def shadow(options: Globals, name: str, off: bool, as_json: bool) -> None:
    """Send a test copy of each new job to the sink.

    The copies are marked, and your existing workers still run the originals.

    Copies go to topics, queues or streams whose names end with -shadow. This creates a trigger on the jobs table.
    """
    from relay.adopt.cutover.shadow import missing_grants, turn_off, turn_on

    with adoption_of(options, name) as (database, adoption, sink):
        if off:
            discarded = turn_off(database, adoption, print_notice)
            document = {"adoption": name, "shadow": False, "discarded": discarded}
            print_result(f"shadow copies are off; discarded unsent: {discarded:,}", document, as_json=as_json)
            return
        separates_copies = adoption.cutover is None or adoption.cutover.shadow == "apart"
        if separates_copies and not options.settings(brokers=False).sinks[sink].sink_class.shadows:
            raise UsageError(
                f'sink "{sink}" cannot keep shadow copies apart from real jobs. If its consumers skip messages with '
                f'the header relay.shadow, set shadow = "marked" in [cutover.{name}]'
            )
        turn_on(database, adoption, print_notice)
        for line in missing_grants(database, adoption):
            print_notice(one_line(line))
    text = f'each new job of "{name}" is copied to sink "{sink}". Next: relay verify {name}'
    print_result(text, {"adoption": name, "shadow": True}, as_json=as_json)


@cutover.command("set")
@click.argument("name")
@click.argument("share", type=Percent())
@reason()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def set_share(options: Globals, name: str, share: int, as_json: bool) -> None:
    """Set the percentage of jobs that relays take.

    SHARE is the rollout percentage, from 0 to 100. A percentage above 0 creates a trigger on the jobs table, which
    gives relays a head start on new jobs.
    """
    _change_share(options, name, share, "set", f'relays take {share} % of the jobs of "{name}"', as_json)


@cutover.command()
@click.argument("name")
@reason()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def pause(options: Globals, name: str, as_json: bool) -> None:
    """Stop moving jobs by setting the rollout percentage to 0.

    Jobs that have already moved are still sent.
    """
    _change_share(
        options, name, 0, "pause", f'relays take no more jobs of "{name}"; moved jobs are still sent', as_json
    )


@cutover.command()
@click.argument("name")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--force", is_flag=True, help="Also return jobs that the broker may have. They may run twice.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@reason()
@click.pass_obj
def rollback(options: Globals, name: str, yes: bool, force: bool, as_json: bool) -> None:
    """Stop moving jobs, and return unsent jobs to the jobs table.

    The command sets the rollout percentage to 0, and moves back the jobs that are still in the outbox.

    Nothing is delivered to the sink during the rollback. If the command is interrupted, run it again. Messages that may
    have been sent already are returned only with --force.
    """
    from relay.adopt.cutover import head_start, stranded
    from relay.adopt.cutover.status import count_messages
    from relay.adopt.cutover.steps import roll_back, running_state

    with adoption_of(options, name) as (database, adoption, sink):
        running_state(database, name)
        counts_before = count_messages(database, adoption)
        jobs = counts_before.waiting if force else counts_before.can_return
        if not yes:
            confirm(
                f'Delivery to {sink} stops during the rollback. Set "{name}" to 0%, and return '
                f"{counted(jobs, 'unsent job')} to its table?"
            )
        with progress("jobs", jobs) as advance:
            result = roll_back(database, adoption, sink, on_notice=print_notice, advance=advance, force=force)
        head_start.turn_off(database, adoption, print_notice)
        counts_after = count_messages(database, adoption)
        for fault in stranded.find(database, name, adoption):
            print_notice(one_line(f"warning: {fault.text()}"))
    if as_json:
        print_json(
            {
                "back": result.back,
                "refused": dict(result.refused),
                "sent": counts_after.waiting,
                "dead": counts_after.dead,
            }
        )
        return
    click.echo(f'relays take no more jobs of "{name}"; {counted(result.back, "job")} went back')
    for rejection, jobs in result.refused.items():
        click.echo(
            f"{counted(jobs, 'job')} did not go back, because the jobs table rejects them ({one_line(rejection)})"
        )
    if counts_after.waiting:
        text = f"{counted(counts_after.waiting, 'message')} stay, and are sent"
        if counts_after.waiting > counts_after.can_return and not force:
            text += "; --force puts back those that the broker may have"
        click.echo(text)
    if counts_after.dead:
        click.echo(f"{counted(counts_after.dead, 'dead message')} stay: relay dead list --sink {sink}")
    click.echo(
        "next: start your existing workers if you had stopped them. Keep the new ones until their queues are empty"
    )


@cutover.command()
@click.argument("name")
@click.option("--ignore-workers", is_flag=True, help="Finish even if jobs lack a worker, or fail in the new ones.")
@reason()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def finish(options: Globals, name: str, ignore_workers: bool, as_json: bool) -> None:
    """Finish the cut-over if all gates pass.

    Once the waiting period at 100% is over, the command verifies that the broker has received the moved jobs.
    Afterwards, relays keep taking every job, and you can no longer roll back.
    """
    from relay.adopt.cutover import head_start, steps, stranded
    from relay.adopt.cutover.status import log_details, read_status

    with adoption_of(options, name) as (database, adoption, sink):
        _verify_waiting_period(options, database, adoption)
        cutover_status = read_status(database, adoption, options.usable().sinks.get(sink), sample=None)
        failed_gates = [f"{gate.name}: {gate.found}" for gate in cutover_status.gates if not gate.holds]
        concerns = _check_new_workers(options, database, adoption, thorough=True)
        for concern in [*concerns, *_check_old_workers(options, database, adoption)]:
            if concern.blocks and not ignore_workers:
                failed_gates.append(one_line(f"workers: {concern.text}; correct that, or pass --ignore-workers"))
            else:
                print_notice(one_line(f"warning: {concern.text}"))
        if not failed_gates:
            jobs = stranded.count_still_reserved(database, name)
            if jobs:
                failed_gates = [f"reserved: {stranded.still_reserved_message(name, jobs)}"]
        if failed_gates:
            raise CheckFailed(f'the cut-over "{name}" is not finished: ' + "\n".join(failed_gates))
        steps.finish(database, name, cutover_status.state, log_details(cutover_status))
        # Without the head start, the remaining workers would take most new jobs.
        if not (adoption.workers_remain and adoption.head_start):
            head_start.turn_off(database, adoption, print_notice)
        if jobs := stranded.count_still_reserved(database, name):
            raise CheckFailed(f"the cut-over is finished, but there are {stranded.still_reserved_message(name, jobs)}")
    text = f'the cut-over "{name}" is finished. Keep the relay and [adopt.{name}] while its table has or gets jobs'
    if adoption.workers_remain:
        text += f". Keep an existing worker for the jobs that stay, and [cutover.{name}] for the head start"
    print_result(text, {"adoption": name, "finished": True}, as_json=as_json)
    if not as_json:
        print_steps(adoption, LAST_STEPS)


@cutover.command()
@click.argument("name", required=False)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def status(options: Globals, name: str | None, as_json: bool) -> None:
    """Show the progress of a cut-over.

    The output has the rollout percentage, the job and message counts, the gates, and the most recent steps.

    Without NAME, the command shows every cut-over that is configured or was started. If a cut-over cannot be read, it
    still shows the others, and exits with code 1.
    """
    if name is not None:
        document = _status(options, name, as_json)
        if as_json:
            print_json(document)
        return
    documents: list[dict[str, Any]] = []
    failures = []
    for cutover_name, has_started in _cutovers(options).items():
        if documents and not as_json:
            click.echo()
        try:
            documents.append(
                _status(options, cutover_name, as_json) if has_started else _not_started(options, cutover_name, as_json)
            )
        except RelayError as error:
            failures.append(f"{cutover_name}: {error}")
    if as_json:
        print_json({"cutovers": documents})
    elif not documents and not failures:
        click.echo("no cut-over is configured or was started; to prepare one: relay adopt plan")
    if failures:
        raise RelayError("; ".join(failures))


def _cutovers(options: Globals) -> dict[str, bool]:
    """Map each cut-over's name to whether it has started. Omit finished cut-overs that are no longer configured."""
    from relay.adopt.cutover.steps import started

    with database_of(options, "relay cutover") as (database, settings):
        is_finished = started(database)
    adoptions = settings.sources.at("adopt") or ()
    planned = settings.sources.at("cutover") or ()
    unfinished = [name for name, finished in is_finished.items() if not finished]
    adopted = [name for name in is_finished if name in adoptions]
    names = {*planned, *unfinished, *adopted}
    return {name: name in is_finished for name in sorted(names)}


def _status(options: Globals, name: str, as_json: bool) -> dict[str, Any]:
    """Read the status of one cut-over, print it unless `as_json`, and return its JSON document."""
    from relay.adopt.cutover.status import read_status
    from relay.adopt.cutover.steps import read_state

    with adoption_of(options, name) as (database, adoption, sink):
        if adoption.cutover and adoption.cutover.auto_start and read_state(database, name) is None:
            return _not_started(options, name, as_json)
        cutover_status = read_status(database, adoption, options.usable().sinks.get(sink))
        is_running = cutover_status.state.finished_at is None
        concerns = _check_new_workers(options, database, adoption) if is_running else []
        concerns += _check_old_workers(options, database, adoption)
        cutover_status = replace(cutover_status, new_workers=concerns)
    if not as_json:
        _print(name, sink, adoption, cutover_status)
    return {"adoption": name, "sink": sink, "next": cutover_status.next_step(name), **cutover_status.document()}


def _not_started(options: Globals, name: str, as_json: bool) -> dict[str, Any]:
    from relay.adopt.polling.reporter import first_command

    command = first_command(name, options.usable().adopt.get(name))
    if not as_json:
        click.echo(one_line(f"cut-over {name}: not started; next: {command}"))
    return {"adoption": name, "next": command, "started_at": None}


@cutover.command()
@click.argument("name")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_obj
def leaks(options: Globals, name: str, as_json: bool) -> None:
    """Show the clients that still use the jobs table.

    The command lists the clients other than relays that have used the table since the rollout percentage last changed,
    and exits with code 3 if there are any. Relays check every two seconds, so they may miss a client that connects only
    briefly. They still notice the rows that it inserts.
    """
    from relay.adopt.cutover.status import find_leaks

    with adoption_of(options, name) as (database, adoption, _):
        leak_report = find_leaks(database, adoption)
    if as_json:
        print_json({**leak_report._asdict(), "sessions": [session._asdict() for session in leak_report.sessions]})
    else:
        _print_leaks(leak_report)
    if any(leak_report):
        raise CheckFailed(f'the jobs table of "{name}" was used since the rollout percentage last changed')


def _change_share(options: Globals, name: str, share: int, step: str, result_text: str, as_json: bool) -> None:
    from relay.adopt.cutover import steps
    from relay.adopt.cutover.share import after_share_change
    from relay.adopt.inventory.backlog import partial_share_warning

    with adoption_of(options, name) as (database, adoption, _):
        steps.start_if_automatic(database, adoption, print_notice)
        log_entry = steps.set_share(database, name, share, step=step)
        print_result(result_text, {"adoption": name, "share": share}, as_json=as_json)
        if adoption.is_bridge and 0 < share < 100:
            print_notice(f"warning: {partial_share_warning(name, share)}")
        after_share_change(database, adoption, log_entry, print_notice, with_head_start=share > 0)
        # Stopping a cut-over must not wait for the broker.
        concerns = _check_new_workers(options, database, adoption) if share else []
    for concern in concerns:
        print_notice(one_line(f"warning: {concern.text}"))
    if not adoption.is_bridge and not as_json:
        precondition = "check the new workers. Then " if concerns else ""
        click.echo(f"next: {precondition}{_next_step(adoption, share)}")
        if share == 100:
            print_steps(adoption, FULL_SHARE_STEPS)


def _next_step(adoption: AdoptionSettings, share: int) -> str:
    from sinks.quantities import format_duration

    if share < 100:
        step = f"relay cutover set {adoption.name} {100 if share else 10}"
        return f"keep or start your existing workers, watch relay cutover status, and continue with: {step}"
    period_s = adoption.gates.verified
    when = f"After {format_duration(period_s)}" if period_s else "Then"
    step = f"relay cutover finish {adoption.name}"
    return f"stop your existing workers, unless jobs that stay in the table need them. {when}: {step}"


def _check_new_workers(
    options: Globals, database: Database, adoption: AdoptionSettings, *, thorough: bool = False
) -> list[Concern]:
    from relay.adopt.cutover.new_workers import check_new_workers, not_checked

    try:
        sink = sink_settings(options, str(adoption.sink))
        return list(check_new_workers(database, adoption, sink, thorough=thorough))
    except RelayError as error:
        return [not_checked(error)]


def _check_old_workers(options: Globals, database: Database, adoption: AdoptionSettings) -> list[Concern]:
    from relay.adopt.cutover.new_workers import Concern
    from relay.adopt.cutover.staying import late_jobs

    late = late_jobs(database, adoption, options.usable().sinks.get(str(adoption.sink)))
    return [Concern(late.text, blocks=not late.has_worker)] if late else []


def _verify_waiting_period(options: Globals, database: Database, adoption: AdoptionSettings) -> None:
    """Verify the last deliveries, if the waiting period is over and earlier runs of `relay verify` do not cover it."""
    from relay.admin.dead import resolve_time
    from relay.adopt.cutover.gates import recorded_gates
    from relay.adopt.cutover.steps import running_state
    from relay.adopt.cutover.verify import verify

    state = running_state(database, adoption.name)
    period = timedelta(seconds=adoption.gates.verified)
    if state.share < 100 or all(gate.holds for gate in recorded_gates(database, adoption) if gate.name == "verified"):
        return
    if datetime.now(UTC) < state.changed_at + period:
        print_notice(f"The waiting period ends at {utc(state.changed_at + period)}. Repeat this command then.")
        print_notice(f"Its length is the setting verified in [cutover.{adoption.name}.gates].")
        return
    since = resolve_time(database, max(period, timedelta(days=1)))
    # The broker may have deleted old messages. A failure must therefore not discard the runs that saw them.
    report = verify(
        database, adoption.name, sink_settings(options, str(adoption.sink)), since=since, logs_failure=False
    )
    print_notice(report.summary())
    if not report.clean:
        raise CheckFailed(
            f"the cut-over is not finished, because it was not verified: see relay verify {adoption.name}"
        )


def _print_leaks(leak_report: Leaks) -> None:
    if not any(leak_report):
        click.echo("no new jobs, and only relays were seen using the jobs table since the percentage last changed")
        click.echo("short-lived clients can be missed, as can most readers if relays lack pg_read_all_stats")
    if leak_report.sessions:
        titles = ("ROLE", "APPLICATION", "ADDRESS", "ACCESS", "FIRST SEEN", "LAST SEEN")
        rows = [
            (*session[:3], "writes" if session.writes else "reads", utc(session.first_seen), utc(session.last_seen))
            for session in leak_report.sessions
        ]
        print_table(titles, rows)
    for worker in leak_report.workers:
        click.echo(one_line(f"existing {worker} is alive"))
    if leak_report.inserted_at is not None:
        click.echo(f"new jobs were last written there at {utc(leak_report.inserted_at)}")


def _print(name: str, sink: str, adoption: AdoptionSettings, cutover_status: CutoverStatus) -> None:
    state = cutover_status.state
    native = cutover_status.native
    outbox = cutover_status.relay
    table = ".".join(adoption.adapter.table)
    finished_text = "" if state.finished_at is None else f"; finished {utc(state.finished_at)}"
    measured = "" if cutover_status.measured_share is None else f" (measured: about {cutover_status.measured_share} %)"
    click.echo(f"cut-over {name}: relays take {state.share} %{measured} since {utc(state.changed_at)}{finished_text}")
    rate = "" if native.per_second is None else f"; {native.per_second:.2f} new per second"
    # The rate comes from the ledger, which ends with the cut-over.
    delivery_rate = "" if state.finished_at else f"; {outbox.per_second:.2f} delivered per second in the last minute"
    click.echo(
        f"jobs table {table}: {native.due:,} due, {native.scheduled:,} scheduled, {native.retrying:,} retrying, "
        f"{native.running:,} running, {native.failed:,} failed; oldest {age(native.oldest_seconds)}{rate}"
    )
    click.echo(
        f"relay, sink {sink}: {outbox.waiting:,} waiting (ahead = {adoption.ahead:,}), "
        f"{outbox.failed_before:,} of them failed before, "
        f"{outbox.dead:,} dead; oldest {age(outbox.oldest_seconds)}; {outbox.can_return:,} can be rolled back"
        f"{delivery_rate}"
    )
    if outbox.shared_rate is not None:
        cause = "the rollout percentage is below 100" if state.share < 100 else "they may still run"
        limit = f"each takes at most {outbox.shared_rate:,} jobs per second without a head start (shared_rate)"
        click.echo(f"relays leave capacity for existing workers, because {cause}: {limit}")
    if state.shadow:
        click.echo(f"shadow copies are on; jobs not yet copied: {outbox.to_copy:,}")
    for group in cutover_status.skipped:
        click.echo(one_line(skipped_line(group)))
    problems = [problem.text() for problem in cutover_status.problems]
    for warning in cutover_status.warnings:
        click.echo(one_line(f"{'problem' if warning in problems else 'warning'}: {warning}"))
    for concern in cutover_status.new_workers:
        click.echo(one_line(f"{'problem' if concern.blocks else 'warning'}: {concern.text}"))
    if cutover_status.share_gap:
        click.echo(one_line(f"warning: {cutover_status.share_gap.text(state.share)}"))
    if cutover_status.ramp:
        click.echo(one_line(f"{cutover_status.ramp.summary()} (plan: {cutover_status.ramp.progress.plan.text()})"))
        print_tallies(cutover_status.ramp)
        if cutover_status.ramp.state != "overridden":
            checks = [(check.result, check.name, check.found) for check in cutover_status.ramp.progress.checks]
            print_table(("", "CHECK", "FOUND"), checks)
    gates = [("passes" if gate.holds else "fails", gate.name, gate.found) for gate in cutover_status.gates]
    if gates:
        print_table(("", "GATE", "FOUND"), gates)
    steps = [
        (
            utc(step.at),
            step.step + ("" if step.details.get("clean", True) else " (failed)"),
            f"{step.share} %",
            step.person or step.role,
        )
        for step in cutover_status.log
    ]
    print_table(("AT", "STEP", "ROLLOUT", "BY"), steps)
    if command := cutover_status.next_step(name):
        click.echo(f"next: {command}")
    if state.finished_at is not None:
        print_steps(adoption, LAST_STEPS)
    elif state.share == 100:
        print_steps(adoption, FULL_SHARE_STEPS)
