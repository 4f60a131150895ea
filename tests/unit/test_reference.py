"""The files that are generated from the code."""

import pytest

from release.reference import GENERATORS, ROOT, generate


@pytest.mark.parametrize("generator", GENERATORS)
def test_the_committed_files_are_current(generator):
    files = generate(generator)
    assert files
    stale = [path for path, text in files.items() if (ROOT / path).read_text(encoding="utf-8") != text]
    assert stale == [], "run `make reference`"
