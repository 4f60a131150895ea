"""Checks the local sinks and routes against the jobs in the application's source code, without running that code.

`relay config check`, `apply`, `doctor`, `status`, `run` and Django's `check` all report these findings. No finding
keeps a relay from starting, because a mistake in one job must not stop the delivery of all other messages.
"""

from collections.abc import Iterable, Iterator
from itertools import combinations, permutations
from typing import Final

from relay.config.key_paths import nearest
from relay.config.ordering import is_ordered
from relay.config.settings import BaseSettings, SinkKeys
from relay.errors import ConfigError
from relay.python_jobs.job_paths import JobPaths, Local, Path
from sinks.basics.patterns import matches
from sinks.doctor import NOT_CHECKED, BuiltInKind, Finding
from sinks.local.project import Project, read_project
from sinks.local.source import UNKNOWN, SourceJob, SourceReader

RUNS_TWICE: Final = BuiltInKind.on_page(
    "messages",
    "job_runs_twice",
    "problem",
    "Every matching route and every consumer group gets its own copy, so the function runs twice.",
    'Leave one way: a job with queue="NAME" needs no route, and consume.kinds narrows a consumer. If twice is meant, '
    "list the kind in runs_twice of one of the sinks.",
    when="One message can reach the same function in two local sinks, or by a route and through a broker. "
    "`relay config check` refuses this, and so does a `relay apply` that changes a route or adds a sink.",
)
QUEUE_MISSING: Final = BuiltInKind.on_page(
    "messages",
    "job_queue_missing",
    "problem",
    "The jobs wait in the outbox under the queue's name, and do not run.",
    'Correct the name. Or add [sinks.NAME] with type = "local", and run relay apply.',
    when="A job's `queue` is no local sink of the configuration, or that sink does not have the job.",
)
KEY_UNORDERED: Final = BuiltInKind.on_page(
    "messages",
    "job_key_unordered",
    "problem",
    "Jobs with one key run at the same time, and in any order.",
    'Remove order = "none" from the sink, or from the sink that it consumes, and run relay apply. On SQS, use a FIFO '
    "queue. Or remove the key.",
    when='A job has a `key`, in `@job` or in `using`, but its sink is unordered, because of `order = "none"` or '
    "because it consumes a broker that keeps no order. A sink whose `fair_by` uses the key is not reported.",
)
NOT_RUN: Final = BuiltInKind.on_page(
    "messages",
    "job_not_run",
    "advice",
    "Such messages wait in the outbox, or another function gets them.",
    "List the job's module in the sink's jobs, and let a route lead the kind to that sink only.",
    when="No route takes a job's kind, its local sink lacks its module, or a handler replaces it.",
)
OPTION_IGNORED: Final = BuiltInKind.on_page(
    "messages",
    "job_option_ignored",
    "advice",
    "The option does not do what its name suggests.",
    "Remove it, or use the one that the finding names.",
    when="An option of a job or of a local sink has no effect where the job runs.",
)
FINDING_KINDS: Final = (RUNS_TWICE, QUEUE_MISSING, KEY_UNORDERED, NOT_RUN, OPTION_IGNORED)

OUTBOX_OPTIONS: Final = ("priority", "dedupe_key")
"""The options that have no effect once a message has reached a broker."""
MAX_LISTED_KINDS: Final = 5
"""The maximum number of kinds that one finding lists."""
UNKNOWN_JOB: Final = "a job of "
"""The start of the name for a job that a module may have, although its source does not show it."""


def examine_jobs(settings: BaseSettings, *, with_project: bool = True) -> list[Finding]:
    """Return the findings about the jobs of the local sinks.

    Args:
        with_project: False reads only the sinks' own modules, and not the other source in the current folder.
    """
    paths = JobPaths(settings.sources)
    try:
        return list(dict.fromkeys(_JobChecker(paths, with_project).findings())) if paths.local else []
    except Exception as error:  # noqa: BLE001 - broken source code or import hooks must not keep a relay from starting
        return [NOT_CHECKED.found(f"the source of the jobs could not be read ({type(error).__name__})")]


def check_runs_once(settings: BaseSettings) -> None:
    """Raise `ConfigError` if one message would run a known function twice, and no `runs_twice` asks for that."""
    paths = JobPaths(settings.sources)
    try:
        findings = list(_JobChecker(paths, with_project=False).check_duplicate_runs(only_known=True))
    except Exception:  # noqa: BLE001 - `examine_jobs` reports source that cannot be read
        return
    if findings:
        raise ConfigError([describe(finding) for finding in findings])


def describe(finding: Finding) -> str:
    """Return a finding as one line, with its remedy and its code."""
    return f"{finding.what}. {finding.kind.fix} ({finding.kind.code})"


class _JobChecker:
    """The checks of one configuration."""

    def __init__(self, paths: JobPaths, with_project: bool) -> None:
        reader = SourceReader()
        self._paths = paths
        self._local_sinks = paths.local
        self._sources = {name: reader.sink(sink.options) for name, sink in paths.local.items()}
        self._jobs = {job.function: job for source in self._sources.values() for job in source.jobs.values()}
        modules = {module for sink in paths.local.values() for module in sink.options.jobs}
        self._project = read_project(reader, modules) if with_project and modules else Project()
        for name in (name for sink in paths.local.values() for name in sink.options.handlers.values()):
            self._jobs |= {job.function: job for job in reader.named(name)}
        self._reader = reader
        # A running relay ignores routes, so its own file needs none.
        self._needs_routes = with_project or bool(paths.routes)

    def findings(self) -> Iterator[Finding]:
        yield from self.check_duplicate_runs()
        for job in (self._jobs | {job.function: job for job in self._project.jobs}).values():
            yield from self._check_job(job)
        for name, sink in self._local_sinks.items():
            if self._needs_routes and sink.options.handlers and not (self._paths.routes or sink.options.consume):
                yield NOT_RUN.found(f'no route leads to the handlers of sink "{name}"')
            yield from (OPTION_IGNORED.found(f'sink "{name}": {problem}') for problem in _ignored_keys(sink))

    def _functions(self, sink: str, kind: str) -> set[str]:
        """Return the function that a sink runs for a kind, or else the opaque modules that might define it."""
        handlers = self._local_sinks[sink].options.handlers
        source = self._sources[sink]
        if kind not in handlers and kind in source.jobs:
            return {source.jobs[kind].function}
        name = handlers.get(kind) or next((name for pattern, name in handlers.items() if matches(pattern, kind)), None)
        if name is None:
            return {f"{UNKNOWN_JOB}{module}" for module in source.opaque}
        return {job.function for job in self._reader.named(name)} or {name}

    def check_duplicate_runs(self, *, only_known: bool = False) -> Iterator[Finding]:
        """Yield each pair of paths to one function. `only_known` leaves out the jobs that no source shows."""
        duplicates: dict[tuple[Path, Path], dict[str, str]] = {}
        for kind in self._sample_kinds():
            for path, other_path in combinations(self._paths.of(kind), 2):
                allowed_kinds = (
                    *self._local_sinks[path.sink].options.runs_twice,
                    *self._local_sinks[other_path.sink].options.runs_twice,
                )
                arrives_twice = self._paths.are_both_taken(path, other_path, kind)
                if arrives_twice and not any(matches(pattern, kind) for pattern in allowed_kinds):
                    for function in sorted(self._functions(path.sink, kind) & self._functions(other_path.sink, kind)):
                        if not (only_known and function.startswith(UNKNOWN_JOB)):
                            duplicates.setdefault((path, other_path), {}).setdefault(function, kind)
        for (path, other_path), kinds in duplicates.items():
            functions = _abbreviate(f'{function} (kind "{kind}")' for function, kind in kinds.items())
            yield RUNS_TWICE.found(f"one message runs {functions} twice: in {path}, and in {other_path}")

    def _sample_kinds(self) -> list[str]:
        """Return the known kinds and patterns, plus a sample kind for each pair of overlapping patterns."""
        names = [*(job.kind for job in self._jobs.values()), *(route.kind for route in self._paths.routes)]
        for _, options in self._local_sinks.values():
            names += [*options.handlers, *(options.consume.kinds if options.consume else ())]
        patterns = sorted({name for name in names if "*" in name})
        merged_patterns = [(outer.replace("*", inner, 1), inner) for outer, inner in permutations(patterns, 2)]
        return list(dict.fromkeys([*names, *(name for name, inner in merged_patterns if matches(inner, name))]))

    def _check_job(self, job: SourceJob) -> Iterator[Finding]:
        explicit_sink = job.queue or job.declared.get("sink")
        if explicit_sink is UNKNOWN:
            return
        paths = [path for path in self._paths.of(job.kind) if path.route or self._may_run(path.sink, job)]
        sinks = str(explicit_sink).split(",") if explicit_sink else list(dict.fromkeys(path.sink for path in paths))
        if job.queue and job.queue not in self._local_sinks:
            if job.function in self._jobs and self._paths.type_of(sinks[0]) != "local":
                problem = f'{job.function} has queue="{job.queue}", which is no local sink'
                yield QUEUE_MISSING.found(f"{problem} ({nearest(sinks[0], self._local_sinks)})")
            elif job.function not in self._jobs:
                yield NOT_RUN.found(f"no local sink lists the module of {job.function}")
            return
        if not sinks and self._is_unrouted(job):
            yield NOT_RUN.found(f'no route takes the kind "{job.kind}" of {job.function}')
        for sink in filter(self._local_sinks.__contains__, sinks):
            if self._may_run(sink, job):
                yield from self._check_options(
                    job, sink, is_consumed=not explicit_sink and all(path.broker for path in paths)
                )
            elif job.queue:
                yield QUEUE_MISSING.found(f'{job.function} has queue="{sink}", but that sink does not list its module')
            else:
                yield from self._check_job_not_run(job, sink)

    def _check_job_not_run(self, job: SourceJob, sink: str) -> Iterator[Finding]:
        """Check a job whose kind reaches a sink that does not run the job."""
        functions = self._functions(sink, job.kind)
        if not functions and not self._is_mapped(job):
            yield NOT_RUN.found(f'the kind "{job.kind}" goes to sink "{sink}", which does not list {job.function}')
        elif job == self._sources[sink].jobs.get(job.kind):
            yield NOT_RUN.found(f'in sink "{sink}", the handler {min(functions)} replaces {job.function}')

    def _may_run(self, sink: str, job: SourceJob) -> bool:
        options = self._local_sinks[sink].options
        source = self._sources[sink]
        if job.function in options.handlers.values() or job.function in self._functions(sink, job.kind):
            return True
        return bool(source.opaque) and job.kind not in {*source.jobs, *options.handlers}

    def _is_mapped(self, job: SourceJob) -> bool:
        """Return whether a sink's `handlers` names the job. Such a job needs no route for its own kind."""
        return any(job.function in sink.options.handlers.values() for sink in self._local_sinks.values())

    def _is_unrouted(self, job: SourceJob) -> bool:
        is_listed = job.function in self._jobs and not self._is_mapped(job)
        return (
            is_listed and self._needs_routes and not any(matches(route.kind, job.kind) for route in self._paths.routes)
        )

    def _check_options(self, job: SourceJob, sink: str, *, is_consumed: bool) -> Iterator[Finding]:
        keys = self._local_sinks[sink].keys
        name = job.function.partition(":")[2]
        options = {*job.declared, *(option for job_name, option in self._project.used_options if job_name == name)}
        if "key" in options and is_ordered(self._paths.sources, sink) is False and "{key" not in (keys.fair_by or ""):
            yield KEY_UNORDERED.found(f'{job.function} has a key, but sink "{sink}" is not ordered')
        ignored_options = [option for option in OUTBOX_OPTIONS if option in options]
        if is_consumed and ignored_options:
            problem = f"{job.function} runs from a broker, which ignores its {' and '.join(ignored_options)}"
            yield OPTION_IGNORED.found(f"{problem}: a queue keeps the job in the outbox")


def _ignored_keys(sink: Local) -> Iterator[str]:
    keys, options = sink
    if keys.send_timeout > SinkKeys.model_fields["send_timeout"].default:
        yield "send_timeout does not limit a job: timeout does"
    if "batch_messages" in keys.model_fields_set and keys.batch_messages < options.concurrency:
        yield f"batch_messages lets only {keys.batch_messages} jobs run at a time, whatever concurrency says"


def _abbreviate(names: Iterable[str]) -> str:
    all_names = list(names)
    suffix = f" and {len(all_names) - MAX_LISTED_KINDS} more" if len(all_names) > MAX_LISTED_KINDS else ""
    return ", ".join(all_names[:MAX_LISTED_KINDS]) + suffix
