"""Command-line entry point: `python -m benchmarks COMMAND`."""

import click

from benchmarks import engines, greedy, large, paired, plots, programs, versus

cli = click.Group(
    help="Run benchmarks against local clusters. See docs/benchmarks.md for results.",
    commands={
        "compare": versus.main,
        "paired": paired.main,
        "engines": engines.main,
        "fairness": greedy.main,
        "large-state": large.main,
        "client-libraries": programs.main,
        "plots": plots.main,
    },
    context_settings={"help_option_names": ["-h", "--help"]},
)

if __name__ == "__main__":
    cli()
