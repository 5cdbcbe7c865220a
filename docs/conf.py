"""Sphinx configuration. Build the site with `make docs`."""

import builtins
import re
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from types import FunctionType, LazyImportType
from typing import Any, cast, get_overloads

from docutils import nodes
from sphinx.application import Sphinx
from sphinx.pycode import ModuleAnalyzer

from paxos_twisted import __version__
from paxos_twisted.cli.main import cli as paxosctl
from paxos_twisted.server.options import Options
from paxos_twisted_lab.commands.main import cli as paxoscluster
from paxos_twisted_lab.simulator.mutants import MUTANTS

DOCS_DIR = Path(__file__).resolve().parent
ROOT = DOCS_DIR.parent
SOURCE_URL = "https://source.invalid"
"""A placeholder that takes links to the repository's files past the Markdown parser."""
INCLUDED_PAGES = {
    DOCS_DIR / "README.md": "index.md",
    ROOT / "CHANGELOG.md": "changelog.md",
    ROOT / "docker" / "README.md": "containers.md",
    ROOT / "prometheus" / "README.md": "monitoring.md",
}
RELATIVE_LINK = re.compile(r"(?<=\]\()[\w./-]+(?=[#)])")
COLON_MASK = "\N{FULLWIDTH COLON}"

linked_sources: set[Path] = set()

project = "Paxos-Twisted"
release = __version__
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon", "sphinx_click"]
exclude_patterns = ["README.md"]
default_role = "py:obj"
nitpicky = True
add_module_names = False
python_use_unqualified_type_names = True
maximum_signature_line_length = 100
toc_object_entries_show_parents = "hide"
highlight_language = "text"
smartquotes = False  # Otherwise, --option in help text is rendered with an en dash.
myst_heading_anchors = 4
autodoc_default_options = {"members": True, "undoc-members": True, "member-order": "bysource", "show-inheritance": True}
html_theme = "furo"
html_title = f"{project} {release}"
html_show_copyright = False


def rewrite_links(text: str, directory: Path) -> str:
    """Resolve Markdown links relative to `directory`, pointing those that leave the site at copies of their targets."""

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


def link_sources(app: Sphinx, doctree: Any, docname: str) -> None:
    """Point the links to the repository's files at the pages of `render_sources`."""
    for link in doctree.findall(nodes.reference):
        if link.get("refuri", "").startswith(SOURCE_URL):
            path = link["refuri"].removeprefix(f"{SOURCE_URL}/").partition("#")[0]
            linked_sources.add(Path(path))
            link["refuri"] = app.builder.get_relative_uri(docname, f"source/{path}")


def render_sources(app: Sphinx) -> Iterator[tuple[str, dict[str, str], str]]:
    """Yield a page for each linked file or directory, so that the site does not depend on a hosted repository."""
    highlight = cast(Any, app.builder).highlighter.highlight_block
    for path in sorted(linked_sources):
        body, target = f"<h1>{path}</h1>", ROOT / path
        for file in sorted(filter(Path.is_file, target.glob("[!.]*"))) if target.is_dir() else [target]:
            body += f"<h2>{file.name}</h2>" if target.is_dir() else ""
            body += highlight(file.read_text(errors="replace"), "python" if file.suffix == ".py" else "text")
        yield f"source/{path}", {"title": str(path), "body": body}, "page.html"


def resolve_short_name(app: Sphinx, env: Any, node: Any, content: Any) -> Any:
    """Link a class that is named without its module, if only one has that name."""
    if node["refdomain"] == "py" and node["reftarget"][:1].isupper():
        objects = env.domains["py"].objects.items()
        names = [name for name, entry in objects if name.endswith(f".{node['reftarget']}") and not entry.aliased]
        if len(names) == 1:
            return env.domains["py"].resolve_xref(env, node["refdoc"], app.builder, "obj", names[0], node, content)
    return None


def list_type_parameters(value: Any) -> list[Any]:
    """Return the type parameters of a function, or of a class and its methods."""
    owners = [value, *vars(value).values()] if isinstance(value, type) else [value]
    owners += [overload for owner in owners if isinstance(owner, FunctionType) for overload in get_overloads(owner)]
    lists = (getattr(owner, "__type_params__", ()) for owner in owners if isinstance(owner, type | FunctionType))
    return [parameter for parameters in lists if isinstance(parameters, tuple) for parameter in parameters]


@cache
def list_definitions() -> dict[str, list[Any]]:
    """Return the global names and type parameters of the built-ins and the project, each with all of its values."""
    definitions: dict[str, list[Any]] = {}
    for module in [builtins, *(module for name, module in sys.modules.items() if name.startswith("paxos_twisted"))]:
        for name, value in vars(module).items():
            if not isinstance(value, LazyImportType):  # It stands for a name that has not been imported yet.
                definitions.setdefault(name, []).append(value)
                for parameter in list_type_parameters(value):
                    definitions.setdefault(parameter.__name__, []).append(parameter)
    return definitions


def needs_no_link(app: Sphinx, domain: Any, node: Any) -> bool | None:
    """Return True for an unresolved reference that is not an error.

    Backticks also mark parameters and commands, but a class or member in them must exist. A class of the project that
    appears in a signature must have an entry.
    """
    if node["refdomain"] != "py":
        return None
    if not (match := re.fullmatch(r"(?:paxos_twisted[a-z_.]*\.)?([A-Z]+[a-z]\w*)(?:\.(\w+))?", node["reftarget"])):
        return node["reftype"] in ("obj", "class", "exc") or None
    module = sys.modules.get(node["reftarget"].rpartition(".")[0])
    values = [vars(module)[match[1]]] if hasattr(module, match[1]) else list_definitions().get(match[1], [])
    if node["reftype"] == "obj":
        members = {name for value in values for name in (*dir(value), *getattr(value, "__annotations__", ()))}
        return (match[2] in members if match[2] else bool(values)) or None
    is_own = any(isinstance(value, type) and value.__module__.startswith("paxos_twisted") for value in values)
    return (bool(values) and not is_own) or node["reftarget"] == "Deferred" or None


def escape_help(app: Sphinx, context: Any, lines: list[str]) -> None:
    """Escape asterisks in command-line help, which is plain text. Text in backticks is already literal."""
    lines[:] = [re.sub(r"(`+[^`]+`+)|\*", lambda match: match[1] or r"\*", line) for line in lines]


def mask_colons(app: Sphinx, kind: str, name: str, obj: Any, options: Any, lines: list[str]) -> None:
    """Keep Napoleon from treating the text before a colon in an attribute's docstring as its type."""
    if kind in ("attribute", "data", "property"):
        lines[:] = [line.replace(":", COLON_MASK) for line in lines]


def unmask_colons(app: Sphinx, kind: str, name: str, obj: Any, options: Any, lines: list[str]) -> None:
    lines[:] = [line.replace(COLON_MASK, ":") for line in lines if not line.startswith("Alias for field number")]


def setup(app: Sphinx) -> None:
    for name in "factory", "client":  # The overloads of `connect` and `call` would fill two screens.
        analyzer = ModuleAnalyzer.for_module(f"paxos_twisted_client.{name}")
        analyzer.analyze()
        analyzer.overloads.clear()
    app.connect("autodoc-process-docstring", mask_colons, priority=400)  # Napoleon has priority 500.
    app.connect("autodoc-process-docstring", unmask_colons, priority=600)
    app.connect("source-read", on_source_read)
    app.connect("include-read", on_include_read)
    app.connect("doctree-resolved", link_mutants)
    app.connect("doctree-resolved", link_sources)
    app.connect("html-collect-pages", render_sources)
    app.connect("missing-reference", resolve_short_name)
    app.connect("warn-missing-reference", needs_no_link)
    for program in paxosctl, paxoscluster:
        program.load_commands()
    for section in ("description", "options", "epilog"):
        app.connect(f"sphinx-click-process-{section}", escape_help)
