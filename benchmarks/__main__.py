"""Command-line entry point: `python -m benchmarks COMMAND`."""

import click

from benchmarks import engines, fairness, large_state, suite
from benchmarks.endurance import run as endurance

cli = click.Group(
    help="Run benchmarks against local clusters. See docs/benchmarks.md for results.",
    commands={
        "run": suite.run_comparison,
        "features": suite.run_features,
        "report": suite.report,
        "endurance": endurance.main,
        "engines": engines.main,
        "fairness": fairness.main,
        "large-state": large_state.main,
    },
    context_settings={"help_option_names": ["-h", "--help"]},
)

if __name__ == "__main__":
    cli()
