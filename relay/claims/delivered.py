"""The arguments of `relay.settle_delivered`, which deletes delivered messages and copies them to the history."""

from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Any, Final

from relay.claims.claim import Claim, Row
from relay.claims.ctid import Ctids, Ids, bits_of
from sinks.receipts import Receipt

NO_RECEIPT: Final = Receipt(None, 0)
NO_SETTLE: Final[dict[str, Any]] = {
    "ended": None,
    "ctids": Ctids(),
    "lowest": 0,
    "bits": b"",
    "ids": Ids(),
    "history_bytes": 0,
    "destinations": "",
    "positions": "",
}
"""The arguments with which `relay.settle_delivered` does nothing. They let a claim without a settle use the same
prepared statement as a claim with one.
"""


def settle_params(claim: Claim, delivered_rows: Sequence[Row], *, has_history: bool) -> dict[str, Any]:
    """Return the arguments that end this claim and delete its delivered rows."""
    params: dict[str, Any] = NO_SETTLE | {"ended": claim.token}
    if not delivered_rows:
        return params
    rows = sorted(delivered_rows, key=attrgetter("ctid")) if has_history else delivered_rows
    ids = Ids([row.id for row in rows])
    bits = bits_of(ids)
    params |= {"ctids": Ctids([row.ctid for row in rows]), "lowest": min(ids), "bits": bits or b""}
    params |= {"ids": ids if has_history or bits is None else Ids(), "history_bytes": claim.size}
    if has_history:
        params["history_bytes"] += sum(len(row.headers or b"") + len(row.key or "") for row in rows)
    if has_history and claim.receipts and claim.receipts.by_id:
        receipts = [claim.receipts.by_id.get(row.id, NO_RECEIPT) for row in rows]
        params["destinations"] = _join_lines(receipt.destination for receipt in receipts)
        params["positions"] = _join_lines(receipt.position for receipt in receipts)
    return params


def _join_lines(texts: Iterable[str | None]) -> str:
    """Join texts with newlines, and replace the characters that PostgreSQL rejects. A single string is much cheaper to
    send than an array.
    """
    lines = "\n".join([text.replace("\n", " ") if text else "" for text in texts])
    return lines.replace("\0", " ").encode(errors="replace").decode()
