"""A comparison of a message with the facts in it. A release may reword the rest."""

import re


class Facts:
    """Equal to any text that has these facts in one line and in this order. ` ... ` stands for the words between them.

        assert done.stderr == Facts('sink "orders" ... 2 ... relay keys blocked')

    A fact matches whole words and whole numbers only, so `2` is not found in `12`, `2.5` or `2,000`.
    """

    def __init__(self, facts):
        self.facts = facts
        self._pattern = re.compile(".*?".join(_whole(fact) for fact in facts.split(" ... ")))

    def __eq__(self, text):
        return isinstance(text, str) and self._pattern.search(text) is not None

    __hash__ = None

    def __repr__(self):
        return f"Facts({self.facts!r})"


def _whole(fact):
    before = r"(?<!\w)(?<!\d[.,])" if re.match(r"\w", fact) else ""
    after = r"(?!\w|[.,]\d)" if re.search(r"\w\Z", fact) else ""
    return before + re.escape(fact) + after
