"""Which replicas count as those that the sentinels could promote."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from sinks.redis.sentinels import SentinelFence, SentinelView, _is_promotable

PRIMARY = ("10.0.0.1", 6379)
REPLICA = {"ip": "10.0.0.2", "port": "6379", "flags": "slave", "slave-priority": "100", "role-reported": "slave"}


@pytest.mark.parametrize(
    ("changes", "counts"),
    [
        ({}, True),
        ({"master-link-status": "err"}, True),
        ({"slave-priority": "0"}, False),
        ({"flags": "s_down,slave"}, False),
        ({"flags": "slave,disconnected", "last-ok-ping-reply": "3001"}, False),
        ({"flags": "slave,disconnected", "last-ok-ping-reply": "40"}, True),
        ({"ip": PRIMARY[0]}, False),
        ({"role-reported": "master"}, True),
    ],
)
def test_what_could_be_promoted(changes: dict[str, str], counts: bool) -> None:
    """One whose link to the primary is down may be: a partition may be why, and then it will be. So may a former
    primary in the ten seconds until the sentinels demote it: a second fail-over would bring its old data back."""
    assert _is_promotable({**REPLICA, **changes}, PRIMARY) is counts


@pytest.mark.parametrize(("flags", "candidates"), [("master,failover_in_progress", 1), ("s_down,o_down,master", 0)])
def test_a_former_primary_counts_before_it_is_listed_as_a_replica(flags: str, candidates: int) -> None:
    """A second fail-over can promote it, and what only the new primary has confirmed would be lost."""

    def flat(fields):
        return [str(word).encode() for pair in fields.items() for word in pair]

    former = {"ip": "former", "port": 6379, "flags": flags, "config-epoch": 2}
    promoted = {**REPLICA, "ip": PRIMARY[0], "port": PRIMARY[1]}
    sentinel = Mock(call=lambda *_: ([PRIMARY[0].encode(), PRIMARY[1]], flat(former), [flat(promoted)]))
    assert SentinelFence._query_sentinel(Mock(_service="main"), sentinel) == SentinelView(PRIMARY, 2, candidates)
