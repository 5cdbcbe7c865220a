"""Limits of auctions."""

from typing import Final

from paxos_twisted.common.limits import FEED_TOPIC_CHARACTERS_MAX

AUCTION_NAME_CHARACTERS_MAX: Final = 64
"""The name of an auction."""

AUCTION_BIDDER_CHARACTERS_MAX: Final = 64
"""The name of a bidder."""

AUCTION_BID_MAX: Final = 10**15
"""Largest bid, in the smallest unit of the currency."""

AUCTION_DURATION_MS_MAX: Final = 366 * 24 * 3600 * 1000
"""Longest duration of an auction that closes by itself: a year."""

AUCTION_EVENTS_MAX: Final = 200
"""Events (start, new highest bids, end) that an auction keeps for those who follow it."""

AUCTIONS_LISTED_MAX: Final = 200
"""Auctions in one answer to a request for their list."""

AUCTIONS_MEASURED_MAX: Final = 10_000
"""Auctions that metrics look at: whoever asks for them makes nobody wait, however many there are."""

assert AUCTION_NAME_CHARACTERS_MAX <= FEED_TOPIC_CHARACTERS_MAX
