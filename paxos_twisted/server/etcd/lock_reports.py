"""What an operator learns about the leases and locks of the etcd application: expiries, holders and waiters."""

from collections.abc import Callable
from heapq import nsmallest
from typing import Final

from twisted.logger import Logger

from paxos_twisted.admin.schemas import Contender, ContenderPage
from paxos_twisted.apps.etcd.locks import describe_contender, find_lock_name
from paxos_twisted.apps.etcd.state_machine import Etcd
from paxos_twisted.statemachine.replicated_state import ReplicatedState

PAGE_COST: Final = 2000
"""The number of leases and keys after which a page of contenders ends, so that it does not block the reactor."""

LOGGED_KEYS: Final = 3
TEXT_LENGTH: Final = 200
"""The length to which a key in the log, or the identifier of a contender, is cut."""

_log = Logger()


def report_expiries(state: ReplicatedState, is_leader: Callable[[], bool]) -> None:
    """Log and count each lease that expires from now on.

    Only the leader reports. Any other node may be replaying an expiry that happened long ago.
    """
    application = state.application
    assert isinstance(application, Etcd)

    def on_expiry(lease_id: int) -> None:
        if not is_leader():
            return
        application.reported_expiries += 1
        lease = application.leases.table[lease_id]
        keys = application.store.get_attached_keys(lease_id)
        descriptions = [_describe_key(application, key) for key in nsmallest(LOGGED_KEYS, keys)]
        if len(keys) > LOGGED_KEYS:
            descriptions.append(f"{len(keys) - LOGGED_KEYS} more")
        _log.info(
            "lease {lease:x} of user {user} has expired after {ttl} s without a renewal; its keys were: {keys}",
            lease=lease_id,
            user=state.users.get_name(lease.owner),
            ttl=lease.ttl,
            keys=", ".join(descriptions) or "none",
        )

    application.on_expiry = on_expiry


def _describe_key(application: Etcd, key: bytes) -> str:
    kv = application.store.get(key)
    assert kv is not None
    text = repr(key[:TEXT_LENGTH].decode(errors="replace"))
    # Other values may be secrets.
    if kv.value and find_lock_name(key, kv.lease) is not None:
        return f"{text} of {describe_contender(kv)[:TEXT_LENGTH]!r}"
    return text


def list_contenders(state: ReplicatedState, start: int | None) -> ContenderPage:
    """Return the contenders for all locks whose leases have an ID from `start` onward, up to the size of a page.

    Every contender has a lease, so this need not examine the other keys.
    """
    application = state.application
    assert isinstance(application, Etcd)
    contenders: list[Contender] = []
    cost = 0
    for lease_id, lease in application.leases.table.scan(start):
        if cost >= PAGE_COST:
            return ContenderPage(contenders, lease_id)
        cost += 1
        for key in application.store.get_attached_keys(lease_id):
            cost += 1 + len(key) // TEXT_LENGTH
            name = find_lock_name(key, lease_id)
            kv = None if name is None else application.store.get(key)
            if name is not None and kv is not None:
                contender = Contender(
                    lock=name.decode(errors="backslashreplace"),
                    token=kv.create_revision,
                    identifier=describe_contender(kv)[:TEXT_LENGTH],
                    user=state.users.get_name(lease.owner),
                    lease=f"{lease_id:x}",
                    ttl_s=lease.ttl,
                    expires_in_s=application.leases.get_remaining_s(lease_id),
                )
                contenders.append(contender)
    return ContenderPage(contenders, None)
