"""`bankclient`: the command-line client for the bank."""

from paxos_twisted.apps.bank.cli import BANK
from paxos_twisted.common.stdio import standard_streams
from paxos_twisted_client.cli.main import client_program

cli = client_program(BANK)


@standard_streams()
def main() -> None:
    """Run `bankclient`."""
    cli.main(prog_name=BANK.program)
