"""The entry point of `relay doctor`: checks the database, the configuration and the brokers.

A weak default is advice, not a problem. Otherwise every new installation would fail, and people would learn to ignore
the exit code. A check that times out is a problem, because the incident at hand may be the cause of the timeout.
"""

from collections.abc import Callable, Collection
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import Any

from relay.admin.scope import Scope
from relay.config.settings import Settings
from relay.database.connection import Database
from relay.doctor import backups, configuration, connection, sources
from relay.doctor.brokers import examine_brokers
from relay.doctor.checks import Examination, examine_database
from relay.doctor.vacuum import Limits
from relay.errors import RelayError
from relay.python_jobs.interface import examine_jobs
from sinks.doctor import Finding


def examine(
    settings: Settings, to_apply: Callable[[], Settings], limits: Limits, timeout: float, only: Collection[str] = ()
) -> list[Finding]:
    """Run all checks and return their findings. A failed check is a finding too, so no `RelayError` is raised.

    Args:
        settings: the configuration as `relay run` reads it.
        to_apply: returns the configuration as `relay apply` reads it.
        limits: the age at which something that blocks vacuum is reported.
        timeout: the time limit for each statement and each broker, in seconds.
        only: the sinks whose brokers and jobs are checked; empty means all. The code of the other sinks may be
            installed only on other hosts.
    """
    selected_sinks = [sink for sink in settings.sinks.values() if not only or sink.name in only]
    excluded_sinks = {*settings.sinks, *settings.broken}.difference(only) if only else set()
    with ExitStack() as stack:

        def connect(url: Callable[[], str], **options: Any) -> Database:
            database = Database(url, timeout=timeout, name="relay doctor", brief=True, **options)
            return stack.enter_context(closing(database))

        is_pooled = settings.database.listen_url is not None
        database = connect(settings.database_url, pooled=is_pooled, origin=settings.database_origin())
        standbys = {name: connect(url) for name, url in settings.standby_urls().items()}
        examination = examine_database(database, standbys, limits, has_adoptions=bool(settings.adopt))
        if only:
            examination.findings = [finding for finding in examination.findings if finding.sink in (None, *only)]
        scope = _read_scope(examination, settings)
        examination.findings = [
            finding for finding in examination.findings if scope.has_sink(finding.sink) and scope.concerns(finding.what)
        ]
        if settings.database.notify:
            listener = connect(partial(settings.database_url, listen=True))
            origin = settings.database_origin(listen=True)
            examination.run("notifications", partial(connection.notifications, database, listener, origin, timeout))
        if examination.has_schema:
            examination.run("the configuration", partial(configuration.applied, database, to_apply))
            examination.run("the relays' configurations", partial(configuration.drifting_relays, database, scope))
            examination.run("adopted tables", partial(configuration.adopted_tables, database, settings))
            examination.run("cut-overs", partial(configuration.cutovers, database, settings, scope))
            earlier_findings = list(examination.findings)
            examination.run(
                "source tables", partial(configuration.source_tables, database, settings, scope, earlier_findings)
            )
            examination.run("tables like the bridged ones", partial(configuration.unbridged_tables, database, settings))
            examination.run("the names of kinds", partial(configuration.names, database, settings))
            examination.run("the number of connections", partial(connection.crowding, database, settings))
            examination.run("other relays", partial(configuration.other_relays, database, settings, scope))
            examination.run("backup roles", partial(backups.backup_roles, database, settings))
            examination.run("consumed brokers", partial(sources.retention, database, settings))
            names = [sink.name for sink in selected_sinks]
            examination.run("consumer groups", partial(sources.groups, database, settings, names, timeout))
        broker_findings = examine_brokers(examination, selected_sinks, timeout, settings.sinks.values())
    config_findings = [finding for finding in configuration.invalid(settings) if finding.sink not in excluded_sinks]
    job_findings = examine_jobs(settings) if not only or any(sink.runs_jobs for sink in selected_sinks) else []
    return [*examination.findings, *config_findings, *job_findings, *broker_findings]


def _read_scope(examination: Examination, settings: Settings) -> Scope:
    """Return the scope of the configuration's service. If that cannot be read, everything is checked."""
    if examination.has_schema:
        with suppress(RelayError):  # The other checks report the cause.
            return Scope.of(examination.database, settings)
    return Scope()
