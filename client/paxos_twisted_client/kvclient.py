"""`kvclient`: the command-line client for the key-value store."""

from paxos_twisted.apps.kv.words import KV
from paxos_twisted.streams import standard_streams
from paxos_twisted_client.program import client_program

cli = client_program(KV)


@standard_streams()
def main() -> None:
    """The console script."""
    cli.main(prog_name=KV.program)
