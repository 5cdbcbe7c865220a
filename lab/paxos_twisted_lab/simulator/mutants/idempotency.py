"""Mutants that break idempotency keys."""

from typing import Any

from paxos_twisted.consensus.epaxos import interference
from paxos_twisted.statemachine.clients.idempotency import IdempotencyStore
from paxos_twisted_lab.simulator.mutation import mutant


@mutant(
    "idempotency-key-evicted-early",
    "An idempotency key is retained until its user has stored enough newer keys.",
    scenario="idempotency-keys-multipaxos",
    caught_by={"exactly-once"},
)
def _idempotency_key_evicted_early(patch: Any) -> None:
    """Evict idempotency keys after half of their retention."""
    reaches_limit = IdempotencyStore._reaches_limit
    patch(IdempotencyStore, "_reaches_limit", lambda self, count, size: reaches_limit(self, 2 * count, size))


@mutant(
    "epaxos-idempotency-keys-unordered",
    "Commands with the same idempotency key interfere, even if their operations commute.",
    scenario="idempotency-keys-epaxos",
    engine="epaxos",
    caught_by={"dependency-visibility"},
)
def _epaxos_idempotency_keys_unordered(patch: Any) -> None:
    """Ignore idempotency keys when computing dependencies."""
    patch(interference, "_add_idempotency_key", lambda access, command: access)
