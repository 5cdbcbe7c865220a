"""Command-line entry point: `python -m benchmarks COMMAND`."""

import click

from benchmarks import client_libraries, compare, engines, etcd_api, fairness, large_state, paired, plots

cli = click.Group(
    help="Run benchmarks against local clusters. See docs/benchmarks.md for results.",
    commands={
        "compare": compare.main,
        "paired": paired.main,
        "engines": engines.main,
        "etcd-api": etcd_api.main,
        "fairness": fairness.main,
        "large-state": large_state.main,
        "client-libraries": client_libraries.main,
        "plots": plots.main,
    },
    context_settings={"help_option_names": ["-h", "--help"]},
)

if __name__ == "__main__":
    cli()
