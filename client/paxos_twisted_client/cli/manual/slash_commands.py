"""The commands of the chat and auction screens, which start with a slash to stand out from messages and bids."""

from collections.abc import Collection

from paxos_twisted.apps.cli import InputError
from paxos_twisted_client.cli.arguments import parse_slash_command


def split_slash_command(line: str, commands: Collection[str], *, with_argument: Collection[str]) -> tuple[str, str]:
    """Return the command and the argument of a line, or two empty strings if it is none of `commands`.

    The argument is the rest of the line. `/exit` is another name for `/quit`.

    Raises:
        InputError: The argument is an option, or the command is not in `with_argument` and has one. If that argument
            were ignored, `/close vase` would close another auction than the one that it names.
    """
    word, *rest = line.strip().split(maxsplit=1) or [""]
    name = "/quit" if word == "/exit" else word
    if name not in commands:
        return "", ""
    if rest and name not in with_argument:
        raise InputError(f"{word} takes no argument")
    return parse_slash_command(" ".join([name, *rest]))
