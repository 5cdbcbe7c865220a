"""Size limits of the auction application."""

from typing import Final

AUCTION_NAME_CHARACTERS_MAX: Final = 64
"""Maximum length of a name, which is also that of a topic."""

AUCTION_BIDDER_CHARACTERS_MAX: Final = 64

AUCTION_BID_MAX: Final = 10**15
"""Maximum bid, in the smallest currency unit."""

AUCTION_DURATION_MS_MAX: Final = 366 * 24 * 3600 * 1000
"""Maximum duration of an auction with a deadline: one year."""

AUCTION_EVENTS_MAX: Final = 200
"""Maximum number of events retained per auction for subscribers."""

AUCTIONS_LISTED_MAX: Final = 200
"""Maximum number of auctions in one page of a listing."""

AUCTIONS_MEASURED_MAX: Final = 10_000
"""Maximum number of auctions scanned for metrics, which bounds how long a scrape blocks the reactor."""

DEFAULT_DURATION_MS: Final = 45_000
"""The length of an auction in the assignment."""
