# counter.py
from paxos_twisted.api import Application, Footprint, Message, Table


class Add(Message):
    name: str
    by: int = 1


class Read(Message):
    name: str


class Total(Message):
    value: int


class Counter(Application):
    op_type = Add | Read
    result_type = Total
    read_types = (Read,)

    def __init__(self):
        self.totals = Table("totals", str, int)

    def apply(self, op, client):
        if isinstance(op, Add):
            self.totals[op.name] = self.totals.get(op.name, 0) + op.by
        return Total(self.totals.get(op.name, 0))

    def footprint(self, op):
        return Footprint((op.name,), writes=isinstance(op, Add))
