"""`--application`, as all programs take it that make a cluster."""

from typing import Any

import click

from paxos_twisted.apps.registry import APPLICATIONS, find


class ApplicationType(click.Choice[str]):
    """The name of an application. One that does not lie here is loaded."""

    def __init__(self) -> None:
        super().__init__(list(APPLICATIONS))

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """See `find`."""
        try:
            app = find(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)
        return super().convert(value, param, ctx) if app is None else app.name


application_option = click.option(
    "--application",
    type=ApplicationType(),
    default="bank",
    show_default=True,
    help="What the nodes run; also the path of your own: counter.py.",
)
