"""`kvclient`: the command-line client for the key-value store."""

from paxos_twisted.apps.kv.cli import KV
from paxos_twisted.common.stdio import standard_streams
from paxos_twisted_client.cli.main import client_program

cli = client_program(KV)


@standard_streams()
def main() -> None:
    """The console script."""
    cli.main(prog_name=KV.program)
