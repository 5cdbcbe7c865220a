"""The entry point of `paxosnode` and of the equivalent `python -m paxos_twisted.server`."""

import sys

from paxos_twisted.server.command_line import VERSION, format_help
lazy from paxos_twisted.server import options


def main() -> None:
    """Run `paxosnode`."""
    arguments = set(sys.argv[1:])
    if arguments & {"-h", "--help"}:
        print(format_help())
    elif arguments & {"-V", "--version"}:
        print(VERSION)
    else:
        options.main()


if __name__ == "__main__":
    main()
