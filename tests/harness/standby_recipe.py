"""The manual's statements that make a standby synchronous."""

import re
from pathlib import Path

PAGE = (Path(__file__).parents[2] / "docs/start/guarantees.md").read_text(encoding="utf-8")
(RECIPE,) = (block for block in re.findall(r"```sql\n(.*?)```", PAGE, re.DOTALL) if "synchronous_standby" in block)
