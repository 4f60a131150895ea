"""The adaptive limit of calls in flight."""


class ConcurrencyLimit:
    """The adaptive limit of one destination's calls in flight, from 1 to `maximum`. Throttling halves the limit. From
    then on, a limit of N needs about N successful calls to grow by one.
    """

    def __init__(self, maximum: int) -> None:
        self._maximum = maximum
        self._calls = float(maximum)

    @property
    def calls(self) -> int:
        return int(self._calls)

    def succeeded(self) -> None:
        """Raise the limit after a call whose messages were all accepted."""
        self._calls = min(float(self._maximum), self._calls + 1 / self._calls)

    def throttled(self) -> None:
        """Halve the limit, to no less than 1."""
        self._calls = max(1.0, self._calls / 2)
