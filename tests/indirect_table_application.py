"""A custom application with a table that version 0.5.0 overlooks, and so does not replicate."""

from paxos_twisted.api import Application, Rejected, Table, command


class Rates(Application):
    name = "rates"

    def __init__(self) -> None:
        rates = Table("rates", str, int)
        rates["eur"] = 2
        self.get_rates = lambda: rates
        self.paid = Table("paid", str, int)

    @command
    def pay(self, user: str) -> int:
        self.paid[user] = self.paid.get(user, 0) + self.get_rates()["eur"]
        return self.paid[user]

    @command
    def set_rate(self, rate: int, is_refused: bool = False) -> None:
        self.get_rates()["eur"] = rate
        if is_refused:
            raise Rejected("refused")
