"""EPaxos quorum sizes and thrifty peer order [EP 4.2; EP* section 3].

::

    N   F   slow F+1   fast F + floor((F+1)/2)   e = N - fast
    3   1      2              2                      1
    5   2      3              3                      2
    7   3      4              5                      2
    9   4      5              6                      3

Both quorums include the command leader. `e` is the number of failures that the fast path tolerates.
"""


def slow_quorum(n: int) -> int:
    """Return the size of a slow-path quorum, which is a majority [rule 58]."""
    return n // 2 + 1


def fast_quorum(n: int) -> int:
    """Return the number of unchanged pre-accepts that the fast path needs. From N = 7, it exceeds a majority.

    Recovery relies on this size. With N = 7, it chooses a no-op if fewer than two of its four replies are unchanged
    pre-accepts. A fast quorum of four could share just one replica with those four, and its commit would be lost.
    [rules 58, 78]
    """
    f = n // 2
    return max(f + (f + 1) // 2, 1)


def next_replicas(replica: int, n: int) -> tuple[int, ...]:
    """Return the other replicas in ring order, starting after `replica`.

    Raises:
        ValueError: `replica` is out of range, or `n` is not a positive odd number.
    """
    if n < 1 or n % 2 == 0:
        raise ValueError(f"the number of replicas must be positive and odd, got {n}")
    if not 0 <= replica < n:
        raise ValueError(f"replica index must be between 0 and {n - 1}, got {replica}")
    return tuple((replica + step) % n for step in range(1, n))


def thrifty_peers(replica: int, n: int) -> tuple[int, ...]:
    """Return the peers that initially receive thrifty PreAccepts from `replica`, if all `n` replicas are healthy.

    They are the next replicas in ring order that complete a fast quorum, so `thrifty_peers(0, 5) == (1, 2)`.

    Raises:
        ValueError: `replica` is out of range, or `n` is not a positive odd number.
    """
    return next_replicas(replica, n)[: fast_quorum(n) - 1]
