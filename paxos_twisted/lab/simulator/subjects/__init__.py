"""The engines in the simulator, by the name that the cluster configuration gives them."""

from typing import Any, Final

from paxos_twisted.lab.simulator.subjects.epaxos import EPaxosSubject
from paxos_twisted.lab.simulator.subjects.multipaxos import MultiPaxosSubject
from paxos_twisted.lab.simulator.subjects.primary_backup import PrimaryBackupSubject
from paxos_twisted.lab.simulator.subjects.subject import Subject

SUBJECTS: Final[dict[str, Subject[Any, Any]]] = {
    one.name: one for one in (MultiPaxosSubject(), EPaxosSubject(), PrimaryBackupSubject())
}

__all__ = ["SUBJECTS", "Subject"]
