"""Values that the tests of state machines share."""

from typing import Any, Final
from unittest.mock import ANY

from paxos_twisted.protocol.command import Rejection

FAILED: Final[Any] = Rejection("failed", detail=ANY)
"""Equal to the rejection of any operation that has raised an exception."""

OLD_FORMAT: Final = 8
"""The format of version 0.5.0, whose rules are more lenient."""
