"""The reference of the Python API: the signatures and docstrings of what applications and plug-ins call.

It is read from the source text and not by `inspect`, whose way of printing a type depends on the Python version.
"""

import re
from collections.abc import Iterator
from typing import Any, Final

import griffe

from release.reference import page
from release.reference._docstrings import definition, linked

INTRODUCTION: Final = """
This page describes the functions and classes that an application or a custom sink uses. For examples, read
[Python](../writing/python.md) and [Custom sinks](../sinks/custom-sinks.md). [Upgrading](../operations/upgrading.md)
lists all public modules, and Python's `help` describes the names that are left out here.
"""

NAMES: Final = {
    "relay": "publish enqueue publish_many enqueue_many Event Job cancel reschedule apublish aenqueue apublish_many "
    "aenqueue_many acancel areschedule job_state ajob_state JobState RawJson set_json_default first_delivery migrate",
    "relay.jobs": "job JobFunction",
    "relay.errors": "RelayError InvalidMessage NoTransaction UsageError ActionRequired SchemaMismatch",
    "relay.testing": "Outbox",
    "relay.celery": "Celery bind asend",
    "relay.django": "task_backend.OutboxBackend local.run_task testing.OutboxAssertions testing.run_task",
    "sinks.local": "Message current_message should_stop Retry Snooze Reject Defer JobFailure TimedOut ProcessDied",
    "sinks.large_payloads": "resolve BadReference",
    "sinks.base": "Sink SinkConfig SinkOptions Batch Message Delivered Retry Reject Traced Defer SinkUnavailable "
    "ClaimRevoked BadOption",
    "sinks.key_order": "BatchOutcomes",
    "sinks.window": "Measured Wanted Load",
    "sinks.doctor": "Examined Kind Finding",
    "sinks.references": "Referring",
    "sinks.receipts": "Receipts Receipt Readable Traceable Tracked",
    "sinks.testing": "SinkContract FencedSinkContract",
}
"""The names on the page, in its order, by module."""

_LEFT_OUT: Final = re.compile(
    r"\w+\.(_(?!_init__).*|test_.*|model_config)|(Batch|Message)\.__init__|bind\.conn"
    r"|(Event|Job|Celery)\..*|OutboxBackend\.(save_metadata|outbox_database)"
    r"|SinkContract\.(opened|arrived|assert_arrived|outcomes_or_error)"
)
"""The members that are private, that only the product calls, or that their class's docstring describes."""

_MARKS: Final = {"abstractmethod", "classmethod", "property"}
_STARS: Final = {griffe.ParameterKind.var_positional: "*", griffe.ParameterKind.var_keyword: "**"}


def files() -> dict[str, str]:
    blocks = [INTRODUCTION]
    for module, names in NAMES.items():
        blocks.append(f"## `{module}`")
        for name in names.split():
            found = definition(f"{module}.{name}")
            if found.docstring is None:
                raise LookupError(f"{found.path} has no docstring, which the reference of the Python API needs")
            blocks += [f"### `{module}.{name}`", f"`{_signature(found)}`", *_paragraphs(found)]
            if found.is_class:
                blocks.append("\n".join(_members(found)))
    return {"docs/reference/python.md": page("Python API", "signatures and docstrings", map(linked, blocks))}


def _members(owner: griffe.Class) -> Iterator[str]:
    """Yield a list item for each field and each documented method."""
    members: list[Any] = list(owner.members.values())
    for member in members:
        is_field = member.is_attribute and member.annotation
        is_constructor = member.name == "__init__" and "dataclass" not in owner.labels
        if (member.docstring or is_field or is_constructor) and not _LEFT_OUT.fullmatch(f"{owner.name}.{member.name}"):
            marks = "".join(f" *({mark})*" for mark in sorted(member.labels & _MARKS))
            text = _line(re.sub(r"(?m)^- (?=`)", "", "\n".join(_paragraphs(member))))
            yield f"- `{_signature(member)}`{marks}{': ' if text else ''}{text}"


def _signature(found: Any) -> str:
    if found.is_class:
        bases = ", ".join(base for base in map(str, found.bases) if not base.startswith(("_", "Generic")))
        return f"class {found.name}({bases})" if bases else f"class {found.name}"
    if found.is_attribute:
        value = found.value if "class-attribute" in found.labels else None
        if "dataclass" in found.parent.labels and found.name in found.parent.parameters:
            value = found.parent.parameters[found.name].default
        return _typed(found.name, found.annotation, value)
    parts: list[str] = []
    for one in found.parameters:
        if one.kind is griffe.ParameterKind.keyword_only and not any(part.startswith("*") for part in parts):
            parts.append("*")
        if one.kind in _STARS:
            parts.append(_STARS[one.kind] + one.name)
        elif one.name not in ("self", "cls"):
            parts.append(_typed(one.name, one.annotation, one.default))
    if found.docstring and re.match(r"The form of `\w+` for an async", found.docstring.value):
        parts = ["…"]  # They are the parameters of the synchronous form.
    # The last overload is the most general one.
    returns = str((found.overloads or [found])[-1].returns)
    returns = returns.replace("Pending[", "Awaitable[").replace("Ids", "list[UUID | None]")
    call = f"{'async ' if 'async' in found.labels else ''}{found.name}({', '.join(parts)})"
    return call if returns == "None" else f"{call} -> {returns}"


def _typed(name: str, annotation: object, default: object) -> str:
    typed = name if str(annotation) in ("None", "Any") else f"{name}: {annotation}"
    return typed if default is None else f"{typed} = {default}"


def _paragraphs(found: Any) -> Iterator[str]:
    options = {"warnings": False, "returns_multiple_items": False, "returns_named_value": False}
    for section in found.docstring.parse("google", **options) if found.docstring else ():
        match section.kind.value:
            case "text":
                yield section.value
            case "parameters":
                yield "\n".join(f"- `{one.name}`: {_line(one.description)}" for one in section.value)
            case "raises":
                yield "Raises:"
                yield "\n".join(
                    f"- `{str(one.annotation).strip('()')}`: {_line(one.description)}" for one in section.value
                )
            case "returns":
                yield f"Returns: {section.value[0].description}"
            case other:
                raise LookupError(f"{found.path}: the reference cannot show a docstring's section of the kind {other}")


def _line(text: str) -> str:
    return " ".join(text.split())
