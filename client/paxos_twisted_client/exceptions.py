"""The two ways in which a call can end that did not do what it was asked. One that returns has done it."""


class Refused(Exception):
    """It was not done, and will not be. It may be asked for again, also in another way."""

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(f"not done: {text}")
        self.reason = reason
        """One word for programs: funds, low, different, exists, timeout …"""


class Unknown(Exception):
    """Nobody can say whether it was done, or will be in a moment: the cluster was asked, and no answer came in time.

    So to ask again may do it twice. Not where the call has a name (`once`): then ask again in the same words.
    """

    def __init__(self, text: str) -> None:
        super().__init__(f"it may or may not have been done: {text}")
