"""The `--application` option shared by the programs that create clusters."""

from typing import Any

import click

lazy from paxos_twisted.apps.registry import APPLICATIONS, find_application


class ApplicationType(click.Choice[str]):
    """A Click parameter type for an application name or path."""

    def __init__(self) -> None:
        super().__init__(list(APPLICATIONS))

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Return the application's name, importing the application if it is not built in."""
        try:
            app = find_application(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)
        if app is None:
            self.fail(
                f"{value!r} is not an application. Name a built-in one ({', '.join(self.choices)}), a file such as "
                "counter.py, or an installed module.",
                param,
                ctx,
            )
        return app.name


application_option = click.option(
    "--application",
    type=ApplicationType(),
    default="bank",
    show_default=True,
    help="Application to run, or the path to a custom one, such as counter.py.",
)
