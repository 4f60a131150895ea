"""Finds invalid sink options by constructing the sink, as only its class and its client library can validate them.

A constructor stops at the first error. So each invalid option is removed, and the rest is tried again.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from relay.basics.installation import install_command
from relay.config.key_paths import KeyPath
from relay.config.masking import mask_url
from sinks.base import BadClient, BadOption, MissingExtra, Sink, SinkConfig

Constructor = Callable[[SinkConfig], Sink]

CLIENT: KeyPath = ("client",)


def find_problems(new_sink: Constructor, config: SinkConfig) -> Iterator[tuple[KeyPath, str]]:
    """Yield `(path, description of a valid value)` for each option that the sink's constructor rejects.

    The path is relative to `[sinks.NAME]`. No connection is opened.
    """
    reported_paths: set[KeyPath] = set()
    while problems := _try_construct(new_sink, config):
        if CLIENT in problems:
            problems = _find_client_option(new_sink, config, problems[CLIENT])
        new_paths = problems.keys() - reported_paths
        if not new_paths:
            return
        yield from ((path, problems[path]) for path in problems if path in new_paths)
        reported_paths |= new_paths
        config = _without_options(config, problems)


def _try_construct(new_sink: Constructor, config: SinkConfig) -> dict[KeyPath, str]:
    """Construct the sink once. Return a description of a valid value by path, for each option that it rejects.

    The path `CLIENT` means that the error names no option.
    """
    try:
        new_sink(config).close()
    except BadClient as error:
        return {(*CLIENT, option): expected for option, expected in error.expected.items()}
    except MissingExtra as error:
        return {(error.name,): f"{error.expected} (run: {install_command(error.extra)})"}
    except BadOption as error:
        return {(error.name,): error.expected}
    except ValueError as error:
        return {CLIENT: str(error)}
    except Exception as error:  # noqa: BLE001 - a client library may raise any error for a bad certificate file
        error_text = f"options that the broker's library takes ({type(error).__name__}: {mask_url(str(error))})"
        return {CLIENT: error_text}
    return {}


def _find_client_option(new_sink: Constructor, config: SinkConfig, error_text: str) -> dict[KeyPath, str]:
    """Find the client option whose removal stops the error. If there is none, report the whole `client` table."""
    suspects: list[str] = []
    for option in config.client:
        path: KeyPath = (*CLIENT, option)
        remaining_problems = _try_construct(new_sink, _without_options(config, {path: error_text}))
        # Removing a required option causes another error, which proves nothing.
        if path not in remaining_problems and remaining_problems.get(CLIENT) != error_text:
            suspects.append(option)
    culprits = [option for option in suspects if option in error_text] if len(suspects) > 1 else suspects
    return {(*CLIENT, culprits[0]) if culprits else CLIENT: error_text}


def _without_options(config: SinkConfig, problems: Mapping[KeyPath, str]) -> SinkConfig:
    """Return `config` with the options in `problems` removed or reset to their defaults. Required options stay."""
    fields = type(config.options).model_fields
    client = {option: value for option, value in config.client.items() if (*CLIENT, option) not in problems}
    defaults: dict[str, Any] = {
        name: field.get_default(call_default_factory=True)
        for name, field in fields.items()
        if (name,) in problems and not field.is_required()
    }
    return replace(config, client=client, options=config.options.model_copy(update=defaults))
