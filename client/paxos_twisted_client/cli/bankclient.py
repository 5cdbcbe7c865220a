"""`bankclient`: the command-line client for the bank."""

from paxos_twisted.apps.bank.cli import BANK_CLI
from paxos_twisted.common.stdio import standard_streams
from paxos_twisted_client.cli.main import build_cli

cli = build_cli(BANK_CLI)


@standard_streams()
def main() -> None:
    """Run `bankclient`."""
    cli.main(prog_name=BANK_CLI.program)
