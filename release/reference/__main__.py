"""`python -m release.reference [GENERATOR]...` writes the files of these generators, or of all."""

import sys

from release.reference import GENERATORS, ROOT, generate

if unknown := sorted(set(sys.argv[1:]) - set(GENERATORS)):
    sys.exit(f"expected some of {', '.join(GENERATORS)}; got {', '.join(unknown)}")
for generator in sys.argv[1:] or GENERATORS:
    for path, text in generate(generator).items():
        (ROOT / path).write_text(text, encoding="utf-8")
