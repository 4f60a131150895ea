"""The queue and the arguments of the jobs in a list of messages, masked as on a message's own page."""

import json
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from relay.basics.statements import statement
from relay.dashboard import masks
from relay.dashboard.queries import BoundedDatabase, Row

PAYLOAD_BYTES: Final = 4096
"""The maximum number of payload bytes to read. An ActiveJob's arguments are extracted only from a complete payload."""


class JobSummary(NamedTuple):
    queue: str | None
    arguments: str | None
    """The beginning of the payload as JSON; None if it was not asked for, or is binary or large."""


def read_jobs(
    database: BoundedDatabase, rows: Sequence[Row], paths: Sequence[str], *, arguments: bool
) -> dict[int, JobSummary]:
    """Return a summary of each of `rows` by message id. Values that match the mask `paths` are hidden."""
    ctids = [row["place"] for row in rows if "place" in row] or None
    params = {"ids": [row["id"] for row in rows], "places": ctids, "payloads": arguments, "bytes": PAYLOAD_BYTES}

    def text(root: str, data: bytes | None) -> str | None:
        masked_data = data and masks.masked(data, masks.paths_under(root, paths), database.encoding)
        return masked_data.decode(database.encoding, errors="replace") if masked_data else None

    return {
        id: JobSummary(_queue(text("headers", headers)), _arguments(text("payload", payload)))
        for id, headers, payload in database.query(statement("dashboard/dashboard/job_facts"), params)
    }


def _queue(text: str | None) -> str | None:
    headers = _object(text)
    header_groups = (headers.get("sidekiq"), headers.get("bullmq"), headers)
    return next((str(group["queue"]) for group in header_groups if isinstance(group, dict) and "queue" in group), None)


def _arguments(text: str | None) -> str | None:
    job = _object(text)
    return json.dumps(job["arguments"], ensure_ascii=False) if job.keys() >= {"job_class", "arguments"} else text


def _object(text: str | None) -> dict[str, Any]:
    try:
        value = json.loads(text or "")
    except ValueError, RecursionError:
        return {}
    return value if isinstance(value, dict) else {}
