"""Sphinx configuration. Build the site with `make docs`."""

import re
from pathlib import Path
from typing import Any

from docutils import nodes
from sphinx.application import Sphinx

from paxos_twisted import __version__
from paxos_twisted.server.options import Options
from paxos_twisted_lab.simulator.mutants import MUTANTS

DOCS_DIR = Path(__file__).resolve().parent
ROOT = DOCS_DIR.parent
SOURCE_URL = "https://github.com/paxos-twisted/paxos-twisted/blob/main"
INCLUDED_PAGES = {DOCS_DIR / "README.md": "index.md", ROOT / "prometheus" / "README.md": "monitoring.md"}
RELATIVE_LINK = re.compile(r"(?<=\]\()[\w./-]+(?=[#)])")
COLON_MASK = "\N{FULLWIDTH COLON}"

project = "Paxos-Twisted"
release = __version__
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon", "sphinx_click"]
exclude_patterns = ["README.md"]
default_role = "literal"
highlight_language = "text"
smartquotes = False  # Otherwise, --option in help text is rendered with an en dash.
myst_heading_anchors = 4
autodoc_default_options = {"members": True, "member-order": "bysource", "show-inheritance": True}
html_theme = "furo"
html_title = f"{project} {release}"
html_show_copyright = False


def rewrite_links(text: str, directory: Path) -> str:
    """Resolve Markdown links relative to `directory`, pointing those that leave the site at the repository."""

    def resolve(match: re.Match[str]) -> str:
        target = (directory / match[0]).resolve()
        if target in INCLUDED_PAGES:
            return INCLUDED_PAGES[target]
        if target.is_relative_to(DOCS_DIR):
            return target.relative_to(DOCS_DIR).as_posix()
        return f"{SOURCE_URL}/{target.relative_to(ROOT).as_posix()}" if target.exists() else match[0]

    return RELATIVE_LINK.sub(resolve, text)


def render_node_options() -> str:
    """Render the node's options as reStructuredText. They use Twisted's parser, which sphinx-click cannot read."""
    blocks = [Options.longdesc]
    for name, short_name, *default, description in (*Options.optParameters, *Options.optFlags):
        flags = f"-{short_name}, --{name}" if short_name else f"--{name}"
        argument = " <value>" if default else ""
        suffix = f" Default: {default[0]}." if any(default) else ""
        blocks.append(f".. option:: {flags}{argument}\n\n   {description}{suffix}")
    return "\n\n".join(blocks)


def on_source_read(app: Sphinx, docname: str, source: list[str]) -> None:
    if docname == "reference/paxosnode":
        source[0] += f"\n{render_node_options()}\n"
    else:
        source[0] = rewrite_links(source[0], DOCS_DIR)


def on_include_read(app: Sphinx, path: Path, docname: str, source: list[str]) -> None:
    source[0] = rewrite_links(source[0], (DOCS_DIR / path).parent)


def link_mutants(app: Sphinx, doctree: Any, docname: str) -> None:
    """Link mutant names to the counterexample gallery, if it has been generated."""
    if docname == "protocol-rules" and Path(app.outdir, "gallery.html").exists():
        for literal in list(doctree.findall(nodes.literal)):
            if (name := literal.astext()) in MUTANTS:
                literal.replace_self(nodes.reference("", "", literal.deepcopy(), refuri=f"gallery.html#{name}"))


def escape_help(app: Sphinx, context: Any, lines: list[str]) -> None:
    """Escape asterisks in command-line help, which is plain text. Text in backticks is already literal."""
    lines[:] = [re.sub(r"(`+[^`]+`+)|\*", lambda match: match[1] or r"\*", line) for line in lines]


def mask_colons(app: Sphinx, kind: str, name: str, obj: Any, options: Any, lines: list[str]) -> None:
    """Keep Napoleon from treating the text before a colon in an attribute's docstring as its type."""
    if kind in ("attribute", "data", "property"):
        lines[:] = [line.replace(":", COLON_MASK) for line in lines]


def unmask_colons(app: Sphinx, kind: str, name: str, obj: Any, options: Any, lines: list[str]) -> None:
    lines[:] = [line.replace(COLON_MASK, ":") for line in lines]


def setup(app: Sphinx) -> None:
    app.connect("autodoc-process-docstring", mask_colons, priority=400)  # Napoleon has priority 500.
    app.connect("autodoc-process-docstring", unmask_colons, priority=600)
    app.connect("source-read", on_source_read)
    app.connect("include-read", on_include_read)
    app.connect("doctree-resolved", link_mutants)
    for section in ("description", "options", "epilog"):
        app.connect(f"sphinx-click-process-{section}", escape_help)
