"""Golden files for program output, and a cache of mutant seeds.

If a difference is intended, run `make golden` and commit the new files separately, with the reason.
"""

from pathlib import Path

HERE = Path(__file__).parent
