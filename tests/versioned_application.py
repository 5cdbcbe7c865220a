"""The source of the example in docs/application-upgrades.md, before and after its upgrade."""

from pathlib import Path

_GUIDE = (Path(__file__).parents[1] / "docs" / "application-upgrades.md").read_text(encoding="utf-8")

VERSION_2 = _GUIDE.split("```python\n")[1].split("```")[0]
VERSION_1 = VERSION_2.split("# Everything below")[0]
EDITED_VERSION_1 = VERSION_1.replace("+ amount", "+ amount - 1")
