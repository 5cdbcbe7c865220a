"""The options of `paxosnode`, which `options.py` parses.

Help is formatted here, because even `twisted.python.usage` imports TLS and HTTP code.
"""

from typing import Any, Final

import click

from paxos_twisted import __version__
from paxos_twisted.common.types import LOG_LEVELS

VERSION: Final = f"paxosnode, version {__version__}"

LONG_DESCRIPTION: Final = (
    "Run one node of a cluster. Generate a configuration with `paxosctl config generate --out cluster.yml`, then "
    "start each new node with --node-id and --init. Options for twistd (-n, --pidfile, --logfile) go before "
    "`paxosnode`, and each daemon needs its own PID file and log file. For a three-node example, see "
    "`paxosctl guide operations run-with-twistd`."
)

PARAMETERS: Final[list[list[Any]]] = [
    ["config", "c", None, "Cluster configuration file. Default: PAXOS_CONFIG, or the nearest cluster.yml."],
    ["node-id", "i", None, "ID of this node. Default: PAXOS_NODE_ID."],
    ["uid", None, None, "Select the node by rank instead of by ID; 0 is the node with the highest ID."],
    ["port", None, None, "Select the node by its configured port instead of by ID."],
    ["data-dir", "d", None, "Override the configured data directory."],
    ["listen", None, None, "Bind to this host:port. Peers and clients still connect to the configured address."],
    ["http", None, None, "Override the configured HTTP listen address."],
    ["etcd-listen", None, None, "Bind the etcd API to this host:port instead of its configured address."],
    [
        "service-address",
        None,
        None,
        "Additional host:port on which to accept clients while this node is the leader.",
    ],
    ["on-promote", None, None, "Shell command to run when this node becomes the leader."],
    ["on-demote", None, None, "Shell command to run at startup and when this node loses leadership."],
    ["reply-delay", None, None, "Testing: delay the reply to each auction bid, e.g. 100ms."],
    ["applied-log", None, None, "Testing: append every applied command to this file as a JSON line."],
    ["loss", None, None, "Testing: drop this fraction of peer messages, e.g. 0.05."],
    ["skip-slots", None, None, "Testing: slots for the first leader of a new cluster to skip, e.g. 1,2,3."],
    ["log-level", None, "info", f"Minimum log level: {', '.join(LOG_LEVELS)}."],
]

FLAGS: Final[list[list[Any]]] = [
    ["check", None, "Validate the configuration, print it with all defaults, and exit."],
    ["init", None, "Initialize the data directory of a new node. Omit once the node has joined."],
    [
        "unsafe-trust-copy",
        None,
        "Start at a new address, or from a copied data directory, without confirmation from all peers. "
        "Acknowledged writes can be lost if a newer copy exists.",
    ],
    ["json-log", None, "Log as JSON lines."],
]


def format_help() -> str:
    """Return the help text of `paxosnode`."""
    rows = []
    for name, short_name, *default, text in (*PARAMETERS, *FLAGS):
        spelling = f"-{short_name}, --{name}" if short_name else f"--{name}"
        rows.append(
            (f"{spelling} VALUE" if default else spelling, f"{text} Default: {default[0]}." if any(default) else text)
        )
    formatter = click.HelpFormatter()
    formatter.write_usage("paxosnode", "[options]")
    formatter.write_paragraph()
    with formatter.indentation():
        formatter.write_text(LONG_DESCRIPTION)
    with formatter.section("Options"):
        formatter.write_dl(
            [*rows, ("-V, --version", "Print the version and exit."), ("-h, --help", "Print this help and exit.")]
        )
    return formatter.getvalue().rstrip()
