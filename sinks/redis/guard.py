"""Calls a script that pushes messages, with the safeguards against losing them in Redis.

`guard.lua` refuses the push on a server that may evict messages. After the push, replicas must confirm it.
"""

import hashlib
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

from redis.exceptions import NoScriptError

from sinks.base import SinkConfig, SinkUnavailable
from sinks.redis.connection import Argument, request
from sinks.redis.errors import describe, is_wait_denied
from sinks.redis.url import RedisOptions, parse

DENIAL_TTL_S: Final = 60.0
"""Seconds for which a server that has denied `WAIT` is not asked again."""

_GUARD: Final = Path(__file__).with_name("guard.lua").read_bytes()

Call = Callable[..., list[Any]]
"""Sends requests and gives their answers, as `RedisConnection.call` does."""
Pack = Callable[[Argument, Argument], bytes]
"""Packs the request that runs a script. It takes the command, and the script's text or hash."""


class GuardedScript:
    """One sender's script, with `guard.lua` around it. The script may read the constant `ALLOWS_LOSS`."""

    def __init__(self, script: bytes, config: SinkConfig[RedisOptions]) -> None:
        options = config.options
        # Sentinels and clusters know better than the primary which replicas could be promoted.
        self._lists_replicas = options.fixed_replicas is None and parse(options.url).kind == "server"
        flags = f"{options.allow_loss}, {self._lists_replicas}".lower()
        constants = f"local ALLOWS_LOSS, LISTS_REPLICAS = {flags}"
        self._text = b"%b\nlocal function push()\n%b\nend\n%b" % (constants.encode(), script, _GUARD)
        self._sha = hashlib.sha1(self._text, usedforsecurity=False).hexdigest()
        self._wait_ms = int(config.send_timeout * 500)
        self._denied_until = 0.0

    def run[T](self, call: Call, pack: Pack, replicas: int, read: Callable[[Any], T]) -> T:
        """Run the script, wait up to half of `send_timeout` for replicas, and return what `read` makes of its reply.

        Args:
            replicas: the number of replicas that must confirm, unless the sink waits for those that the server lists.
            read: may raise for a refusal, which stands whatever the replicas say.

        Raises:
            SinkUnavailable: the server may evict messages, has not answered, or too few replicas have confirmed.
        """
        if self._lists_replicas:
            call = partial(call, follow_up=self._wait_for_listed)
        wait = [request("WAIT", replicas, self._wait_ms)] if replicas else []
        try:
            guard_reply, *wait_replies = call(pack("EVALSHA", self._sha), *wait)
        except NoScriptError:
            # The script has not run, so it is safe to send it in full. EVAL also caches it for the next call.
            guard_reply, *wait_replies = call(pack("EVAL", self._text), *wait)
        listed, reply = _unpack(guard_reply)
        result = read(reply)
        if wait_replies:
            self._check_confirmations(replicas or listed, wait_replies[0])
        return result

    def _wait_for_listed(self, guard_reply: Any) -> bytes | None:
        listed, _ = _unpack(guard_reply)
        if not listed or time.monotonic() < self._denied_until:
            return None
        return request("WAIT", listed, self._wait_ms)

    def _check_confirmations(self, replicas: int, wait_reply: Any) -> None:
        if isinstance(wait_reply, Exception):
            if not (self._lists_replicas and is_wait_denied(describe(wait_reply))):
                raise SinkUnavailable(describe(wait_reply), unknown=True)
            self._denied_until = time.monotonic() + DENIAL_TTL_S
        elif wait_reply < replicas:
            # The primary has the batch. A repeated call pushes nothing, and waits for the replicas again.
            raise SinkUnavailable(f"{wait_reply} of {replicas} replicas confirmed in time", unknown=True)


def _unpack(guard_reply: Any) -> tuple[int, Any]:
    match guard_reply:
        case [int(listed), reply]:
            return listed, reply
        case _:
            raise SinkUnavailable("unexpected answer from the script", unknown=True)
