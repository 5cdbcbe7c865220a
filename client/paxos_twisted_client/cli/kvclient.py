"""`kvclient`: the command-line client for the key-value store."""

from paxos_twisted.apps.kv.cli import KV_CLI
from paxos_twisted.common.stdio import standard_streams
from paxos_twisted_client.cli.main import build_cli

cli = build_cli(KV_CLI)


@standard_streams()
def main() -> None:
    """Run `kvclient`."""
    cli.main(prog_name=KV_CLI.program)
