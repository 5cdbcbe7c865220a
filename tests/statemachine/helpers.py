"""Values that the tests of state machines share."""

from typing import Any, Final
from unittest.mock import ANY

from paxos_twisted.protocol.command import Rejection

FAILED: Final[Any] = Rejection("failed", detail=ANY)
"""Equal to the rejection of any operation that has raised an exception."""

UNCERTAIN: Final[Any] = Rejection("uncertain", detail=ANY)
"""Equal to the outcome of any command whose exception need not occur on every replica."""

OLD_FORMAT: Final = 8
"""The format of version 0.5.0, whose rules are more lenient."""
