"""The time-outs of webhooks, which share one timer."""

import asyncio

from sinks.http.time_limits import TimeLimits

LIMIT_S = 0.1


def test_each_request_gets_its_whole_time_and_no_more():
    async def request(limits, after_s, *, hangs):
        await asyncio.sleep(after_s)
        loop = asyncio.get_running_loop()
        started = loop.time()
        try:
            with limits:
                if hangs:
                    await asyncio.Event().wait()
        except TimeoutError:
            return "in full" if loop.time() - started >= LIMIT_S else "early"
        return "answered"

    async def requests():
        limits = TimeLimits(asyncio.get_running_loop(), LIMIT_S)
        # The timer is set for one that has ended. The last starts when no timer is left.
        starts = [(0.0, False), (0.03, True), (0.06, True), (0.07, False), (0.3, True)]
        return await asyncio.gather(*(request(limits, after_s, hangs=hangs) for after_s, hangs in starts))

    assert asyncio.run(requests()) == ["answered", "in full", "in full", "answered", "in full"]
