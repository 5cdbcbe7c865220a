"""`bankclient`: the bank's customers. Manual mode, single transactions, and the bench."""

from paxos_twisted.apps.bank.cli import BANK
from paxos_twisted.common.stdio import standard_streams
from paxos_twisted_client.cli.main import client_program

cli = client_program(BANK)


@standard_streams()
def main() -> None:
    """The console script."""
    cli.main(prog_name=BANK.program)
