"""The `relay` command line: dispatches to a sub-command, and turns every error into a message and an exit code.

A sub-command's module is imported only when it is called, which keeps `--help` fast.
"""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Sequence
from functools import partial
from importlib import import_module
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, NoReturn

import click

from relay.commands import Globals
from relay.commands.examples import EXAMPLES, epilog
from relay.errors import CheckFailed, ConfigError, RelayError, UsageError

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

DISK_ERRNOS: Final = {errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO}
"""The `errno` values of a write to a full or failing disk."""


class LazyCommand(NamedTuple):
    """A sub-command: its `module:attribute` in `relay.commands`, and its line in `relay --help`."""

    target: str
    help: str


SECTIONS: Final = {
    "Set up": {
        "init": LazyCommand("init.command:init", "Bridge an existing table to a broker, or write a relay.toml."),
        "config": LazyCommand("config:config", "Check or show the configuration."),
        "migrate": LazyCommand("migrate:migrate", 'Create or upgrade the schema "relay".'),
        "grants": LazyCommand("grants:grants", "Print the SQL that grants the group roles their privileges."),
        "apply": LazyCommand("apply:apply", "Write the sinks, routes and schedules into the database."),
        "replication": LazyCommand("replication:replication", "Prepare for a blue/green upgrade of the database."),
        "empty": LazyCommand("empty:empty", "Delete all messages from a copy of a database."),
    },
    "Run": {
        "run": LazyCommand("run:run", "Deliver messages until stopped."),
        "dashboard": LazyCommand("dashboard:dashboard", "Serve the dashboard until stopped."),
        "watchdog": LazyCommand("watchdog:watchdog", "End sessions that block vacuum for too long."),
    },
    "Inspect": {
        "status": LazyCommand("status:status", "Show the backlog of each sink."),
        "sinks": LazyCommand("routing:sinks", "List the sinks, and how many relays serve each."),
        "routes": LazyCommand("routing:routes", "List which kinds go to which sinks."),
        "trace": LazyCommand("trace:trace", "Show the path of a message, or of all messages of a key."),
        "doctor": LazyCommand("doctor:doctor", "Check the database, the configuration and the brokers."),
        "audit": LazyCommand("audit:audit", "List who changed what, and why."),
    },
    "Messages": {
        "publish": LazyCommand("write:publish", "Write a message."),
        "enqueue": LazyCommand("write:enqueue", "Write a job."),
        "messages": LazyCommand("messages:messages", "List, show, cancel or reschedule pending messages."),
        "dead": LazyCommand("dead:dead", "List, show, requeue or discard dead messages."),
        "replay": LazyCommand("replay:replay", "Send delivered messages again, or seed a new sink with them."),
        "rewind": LazyCommand("rewind:rewind", "Reset a local sink's broker position to a given time."),
        "erase": LazyCommand("erase:erase", "Permanently delete pending, dead and delivered messages."),
    },
    "Control delivery": {
        "pause": LazyCommand("pause:pause", "Stop deliveries to a sink."),
        "resume": LazyCommand("pause:resume", "Resume deliveries to a sink."),
        "schedules": LazyCommand("schedules:schedules", "Pause or resume a schedule, or run it now."),
        "hold": LazyCommand("holds:hold", "Hold back messages by kind, key or header."),
        "holds": LazyCommand("holds:holds", "List the active holds."),
        "release-hold": LazyCommand("holds:release_hold", "End holds, so that their messages are sent."),
        "keys": LazyCommand("keys:keys", "List and release keys that wait for an earlier message."),
        "reshard": LazyCommand("reshard:reshard", "Change the number of a sink's shards."),
    },
    "Move from another queue": {
        "adopt": LazyCommand("adopt:adopt", "Inspect another library's job table before adopting it."),
        "compare": LazyCommand("compare:compare", "Compare what the relay would send with what Kafka has now."),
        "cutover": LazyCommand("cutover:cutover", "Move an adopted queue to its sink in steps, or roll back."),
        "verify": LazyCommand("verify:verify", "Compare the jobs that a cut-over moved with the broker."),
    },
    "Help and tools": {
        "docs": LazyCommand("docs:docs", "Print a page of the manual."),
        "demo": LazyCommand("demo:demo", "Run a demonstration on temporary local servers."),
        "monitoring": LazyCommand("monitoring:monitoring", "Print the alert rules or the Grafana dashboard."),
        "completion": LazyCommand("completion:completion", "Print the completion script for bash, zsh or fish."),
    },
}
"""The commands under their headings in `relay --help`. Each also needs `--json`, and a line in `examples.py`."""

COMMANDS: Final = {name: command for section in SECTIONS.values() for name, command in section.items()}

ERROR_TYPES: Final = {1: "failure", 2: "usage", 3: "check", 130: "interrupted"}
"""The `type` of an error in JSON, by exit code."""


class LazyGroup(click.Group):
    """A group whose commands are imported when they are called."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        module, _, attribute = COMMANDS[cmd_name].target.partition(":")
        command: click.Command = getattr(import_module(f"relay.commands.{module}"), attribute)
        _add_shared_parts(command, cmd_name)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] not in COMMANDS and not args[0].startswith("-") and not ctx.resilient_parsing:
            ctx.fail(f'expected a command ({_suggestion(args[0])}), got "{args[0]}"')
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, COMMANDS))
        for title, commands in SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), command.help) for name, command in commands.items()])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Complete a command's name from `COMMANDS`. The default implementation would import every command."""
        from click.shell_completion import CompletionItem

        names = [
            CompletionItem(name, help=command.help) for name, command in COMMANDS.items() if name.startswith(incomplete)
        ]
        return [*names, *click.Command.shell_complete(self, ctx, incomplete)]


def _suggestion(word: str) -> str:
    """Return a hint for an unknown command: the sub-commands of that name, or else the most similar command."""
    from relay.config.key_paths import nearest

    if word == "help":
        return "relay --help lists them"
    primary_name = "requeue" if word == "retry" else word
    subcommands = [f'"{name}"' for name in EXAMPLES if name.endswith(f" {primary_name}")]
    return f"perhaps {' or '.join(subcommands)}" if subcommands else nearest(word, COMMANDS)


def _store_global(ctx: click.Context, param: click.Parameter, value: Any) -> None:
    if value:
        setattr(ctx.ensure_object(Globals), str(param.name), value)


def _json_anywhere(ctx: click.Context, _: click.Parameter, is_set: bool) -> bool:
    """Return the value of a command's `--json`, which is also true if the flag stood before the command's name."""
    options = ctx.ensure_object(Globals)
    options.as_json |= is_set
    return options.as_json


def _global_options(hidden: bool) -> list[click.Option]:
    option = partial(click.Option, expose_value=False, is_eager=True, callback=_store_global, hidden=hidden)
    file = click.Path(path_type=Path)
    config_help = "Configuration file. Default: $RELAY_CONFIG, or ./relay.toml."
    return [
        option(["--config"], type=file, metavar="FILE", help=config_help),
        option(["--json", "as_json"], is_flag=True, help="Print the result or the error as one JSON document."),
        option(["--debug"], is_flag=True, help="Show the traceback of an error."),
    ]


def _add_shared_parts(command: click.Command, words: str) -> None:
    """Give a command and its sub-commands their examples, the completion of names, and the global options.

    As a result, `relay run --config FILE` means `relay --config FILE run`. `words` is the command's name after `relay`.
    """
    from relay.commands.completion import adoption_names, sink_names

    if isinstance(command, click.Group):
        for subcommand in command.commands.values():
            _add_shared_parts(subcommand, f"{words} {subcommand.name}")
    command.epilog = epilog(words)
    completions = {"sink": sink_names, "sinks": sink_names, "to_sink": sink_names, "name": adoption_names}
    for param in command.params:
        if param.name in completions:
            param.shell_complete = completions[param.name]  # type: ignore[method-assign,assignment]
        if param.name == "as_json" and param.expose_value:
            param.callback = _json_anywhere
    existing_flags = {name for param in command.params for name in param.opts}
    command.params += [option for option in _global_options(hidden=True) if option.opts[0] not in existing_flags]


@click.command(
    cls=LazyGroup,
    params=_global_options(hidden=False),
    context_settings={"help_option_names": ["-h", "--help"]},
    help="\b\n"
    "Deliver jobs and events from PostgreSQL to a message broker. You can:\n"
    "- Bridge a Postgres queue to Sidekiq or Kafka:  relay docs bridge\n"
    "- Migrate gradually off a table queue:          relay docs migrating/tutorial\n"
    "- Run the relay as a container beside any app:  relay docs docker\n\n"
    "The relay also delivers to Redis Streams, SQS, SNS, RabbitMQ, NATS, Celery, BullMQ and webhooks.",
    epilog='Run "relay COMMAND --help" for the options and examples of a command.',
)
@click.version_option(package_name="outbox-relay", message="%(prog)s %(version)s")
def cli() -> None:
    pass


class Failure(NamedTuple):
    """The error that ended a command. `problems` has one text for each mistake; most errors have one."""

    exit_code: int
    problems: list[str]

    def document(self) -> dict[str, Any]:
        kind = ERROR_TYPES.get(self.exit_code, "failure")
        return {"type": kind, "message": "; ".join(self.problems), **self._asdict()}


def main(args: Sequence[str] | None = None) -> NoReturn:
    """Run the command line; exits the process.

    A command ends by returning, by `ctx.exit(code)` or by raising a `RelayError`.
    """
    _open_closed_streams()
    options = Globals()
    words = sys.argv[1:] if args is None else args
    pid = os.getpid()
    try:
        outcome = _run(words, options)
        as_json = options.as_json
        if outcome and not as_json:
            # A usage error may come before click has read --json.
            as_json = "--json" in takewhile(lambda word: word != "--", words)
        # The children of `relay run --processes` end here too, and share the parent's output.
        if as_json and os.getpid() == pid:
            _print_document(options, outcome if isinstance(outcome, Failure) else None)
        sys.stdout.flush()
    except OSError as error:
        _drop_output()
        # After a broken pipe the reader went away (`relay config show | head`), which needs no message.
        if not isinstance(error, BrokenPipeError):
            _print_error(f"Error: cannot write the output: {error.strerror}")
        outcome = 1
    sys.exit(outcome.exit_code if isinstance(outcome, Failure) else outcome)


def _run(words: Sequence[str], options: Globals) -> Failure | int:
    """Run a command, and return its exit code. If the command fails, print the error and return it as a `Failure`.

    Raises `OSError` if the output cannot be written.
    """
    try:
        code = cli.main(words, prog_name="relay", obj=options, standalone_mode=False)
    except click.exceptions.Abort as error:
        if isinstance(error.__cause__ or error.__context__, KeyboardInterrupt):
            _print_error("Interrupted.")
            return Failure(130, ["interrupted"])
        return _report(RelayError("not confirmed; nothing was changed."), debug=False)
    except click.ClickException as error:
        _escaped(error).show()
        is_help = isinstance(error, click.exceptions.NoArgsIsHelpError)
        return Failure(error.exit_code, ["Missing command." if is_help else error.format_message()])
    except Exception as error:  # Report any other error in one line, without a traceback.
        if isinstance(error, OSError) and error.errno in (errno.EPIPE, *DISK_ERRNOS):
            raise
        if isinstance(error, UnicodeEncodeError) and _has_invalid_bytes(words):
            error = UsageError("expected arguments in UTF-8, got another encoding: check the terminal's settings")
        elif isinstance(error, MemoryError):
            error = RelayError("out of memory: raise the limit of this process, or give it less input")
        return _report(error, debug=options.debug)
    return code if isinstance(code, int) else 0


def _print_document(options: Globals, failure: Failure | None) -> None:
    """Print the command's JSON object, with the field `error` after a failure. Nothing is added to a JSON list."""
    document = options.document
    if failure and not options.printed_list:
        document = {**(document or {}), "error": failure.document()}
    if document is not None:
        from relay.commands.output import json_text

        click.echo(json_text(document))


def _has_invalid_bytes(args: Sequence[str]) -> bool:
    """Return whether an argument had bytes that are not UTF-8. Python turns those into surrogates."""
    return any("\udc80" <= character <= "\udcff" for arg in args for character in arg)


def _open_closed_streams() -> None:
    """Open /dev/null for each closed standard stream (`>&-`), so that no socket gets its file descriptor."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode, encoding="utf-8"))  # noqa: SIM115  (until the process ends)


def _drop_output() -> None:
    """Redirect standard output to /dev/null, so that Python's flush at exit does not fail a second time."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _report(error: Exception, *, debug: bool) -> Failure:
    """Print the error on standard error, with passwords masked, and return it as it was printed."""
    if debug:
        import traceback

        traceback.print_exception(error)
    from relay.config.masking import mask_url

    if isinstance(error, ConfigError):
        for problem in error.problems:
            _print_error(problem)
        return Failure(error.exit_code, error.problems)
    lines = [line.strip() for line in str(error).splitlines() if line.strip()]
    text = mask_url("; ".join(lines))
    if not isinstance(error, RelayError):
        text = f"{type(error).__name__}: {text} (a bug in relay; --debug prints the traceback)"
    # A failed check reports one problem per line.
    if isinstance(error, CheckFailed):
        for line in lines:
            _print_error(f"Error: {mask_url(line)}")
    else:
        _print_error(f"Error: {text}")
    return Failure(error.exit_code if isinstance(error, RelayError) else 1, [text])


def _escaped(error: click.ClickException) -> click.ClickException:
    """Return click's error with control characters escaped, since it quotes the arguments."""
    from relay.runtime.terminal import shown

    if isinstance(error, click.exceptions.NoArgsIsHelpError):
        return error
    text = shown(error.format_message().replace("\n\t", " "))  # click lists choices on lines of their own.
    return click.UsageError(text, error.ctx) if isinstance(error, click.UsageError) else click.ClickException(text)


def _print_error(text: str) -> None:
    from relay.runtime.terminal import shown

    # An error may quote text from a message, so control characters are escaped.
    click.echo(shown(text), err=True)
