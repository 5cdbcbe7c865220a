"""Golden files for simulator behavior and program output.

If a difference is intended, run `make golden` and commit the new files separately, with the reason.
"""

from pathlib import Path

HERE = Path(__file__).parent
