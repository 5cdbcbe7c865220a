"""The net under every change: what simulated clusters do, and what programs print, stays as it was recorded here.

Where a test finds a difference, the change is a mistake or a decision. If it is a decision, `make golden` records
everything anew, and the new files go into a commit of their own that says why.
"""

from pathlib import Path

HERE = Path(__file__).parent
