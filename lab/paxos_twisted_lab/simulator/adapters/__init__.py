"""The engines in the simulator, by the name that the cluster configuration gives them."""

from typing import Any, Final

from paxos_twisted_lab.simulator.adapters.base import Subject
from paxos_twisted_lab.simulator.adapters.epaxos import EPaxosSubject
from paxos_twisted_lab.simulator.adapters.multipaxos import MultiPaxosSubject
from paxos_twisted_lab.simulator.adapters.primary_backup import PrimaryBackupSubject

SUBJECTS: Final[dict[str, Subject[Any, Any]]] = {
    one.name: one for one in (MultiPaxosSubject(), EPaxosSubject(), PrimaryBackupSubject())
}

__all__ = ["SUBJECTS", "Subject"]
