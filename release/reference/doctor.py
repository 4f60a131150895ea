"""The pages of the doctor's findings, from each `BuiltInKind`."""

import importlib
from collections import defaultdict
from pathlib import PurePosixPath
from typing import Final

from relay.doctor.kinds import KINDS
from release.reference import ROOT, page
from sinks.doctor import BuiltInKind

AREAS: Final = {
    "general": ("general", "servers that it cannot reach, and checks that it cannot run."),
    "vacuum": (
        "vacuum and bloat",
        "[vacuum](../../operations/vacuum.md). A *dead row* is a deleted row that still takes space.",
    ),
    "server": ("server and connection", "the PostgreSQL server and the connection to it."),
    "schema": ("schema and privileges", "the schema `relay` and the roles that use it."),
    "messages": ("configuration and messages", "sinks, routes, and messages that no relay will deliver."),
    "redis": ("Redis", "a sink that writes to Redis. In a cluster, the doctor checks each primary."),
    "kafka": ("Kafka", "a Kafka sink. Add `--bootstrap-server` and your login to the Kafka commands below."),
    "rabbitmq": (
        "RabbitMQ",
        "a RabbitMQ sink. To test the permissions, the doctor publishes an empty message in a transaction, and rolls "
        "the transaction back. The doctor cannot see the bindings of a named exchange. To find a missing binding, look "
        "in `relay status` for routing keys that RabbitMQ could not route.",
    ),
    "nats": ("NATS", "a NATS sink and the streams of its subjects."),
    "sqs": (
        "SQS",
        "an SQS sink. To see a queue's attributes, run "
        "`aws sqs get-queue-attributes --queue-url URL --attribute-names All`.",
    ),
    "sns": ("SNS", "an SNS sink."),
    "large-payloads": (
        "large payloads",
        "the S3 bucket of a sink with `large_payloads`. To test the permission, the doctor uploads an empty object "
        "with a wrong checksum, which S3 refuses. If another kind of server stores the object, the doctor deletes it.",
    ),
    "http": (
        "HTTP",
        "an HTTP sink. The doctor connects to each endpoint, but sends no request. It therefore cannot tell whether a "
        "path or a secret is right. If the sink has a `proxy`, the doctor does not check connections at all.",
    ),
}
"""The end of the title and of the opening paragraph, by page."""


def all_kinds() -> list[BuiltInKind]:
    """Return the kinds of `kinds.toml`, and those of each sink's `doctor.py`."""
    kinds = list(KINDS.values())
    for path in sorted(ROOT.glob("sinks/**/doctor.py"), key=lambda path: (len(path.parts), path)):
        module = importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
        kinds += [one for one in vars(module).values() if isinstance(one, BuiltInKind)]
    return list(dict.fromkeys(kinds))


def files() -> dict[str, str]:
    by_path = defaultdict(list)
    for kind in all_kinds():
        by_path[kind.page.partition("#")[0]].append(kind)
    return {path: _page(*AREAS[PurePosixPath(path).stem], kinds) for path, kinds in by_path.items()}


def _page(title: str, subject: str, kinds: list[BuiltInKind]) -> str:
    blocks = [f"This page explains what [`relay doctor`](index.md) reports about {subject}"]
    for kind in kinds:
        items = {"Why": kind.why, "Check": kind.check, "Fix": kind.fix}
        blocks += [
            f"## {kind.code}",
            f"**{kind.level.capitalize()}.** {kind.when}",
            "\n".join(f"- **{label}:** {text}" for label, text in items.items() if text),
        ]
    return page(f"Doctor findings: {title}", "the doctor's own texts", blocks)
