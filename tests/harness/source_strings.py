"""The string literals in the product's source code, and a pattern that recognizes SQL."""

import ast
import re
from collections.abc import Iterator

from tests.harness.patched import ROOT

SOURCES = sorted(path for folder in ("relay", "sinks") for path in (ROOT / folder).rglob("*.py"))
STATEMENT = re.compile(
    r"""
    ^\s*(select|with\s+\w+\s+as|listen|unlisten|notify|truncate|vacuum|analyze|explain)\s
    | \bselect\b.+\bfrom\b
    | \binsert\s+into\b
    | \bupdate\s+\S+\s+set\b
    | \bdelete\s+from\b
    | \bcopy\s+\S+\s*(\(.*\)\s*)?(from|to)\s+std
    | \b(create|alter|drop)\s+(or\s+replace\s+)?(table|index|schema|function|trigger|role|view|database)\b
    | \bset\s+(local|session|role|transaction|search_path|\w+_timeout)\b
    """,
    re.IGNORECASE | re.DOTALL | re.VERBOSE,
)


def texts(source: str) -> Iterator[tuple[int, str]]:
    """Every string in a file that is not a docstring, with its line."""
    nodes = list(ast.walk(ast.parse(source)))
    documentation = {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in documentation:
            yield node.lineno, node.value
