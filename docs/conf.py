"""Sphinx configuration. The build needs no network."""

import re
from dataclasses import MISSING, fields
from pathlib import Path
from pkgutil import resolve_name
from runpy import run_path
from typing import Any

from docutils.nodes import Node
from sphinx.application import Sphinx
from sphinx.util.docutils import SphinxDirective

import crescando

project = "crescando"
release = crescando.__version__

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon", "sphinxarg.ext"]
myst_heading_anchors = 3
myst_enable_extensions = ["substitution"]
_numbers = run_path(str(Path(__file__).with_name("quoted.py")))["NUMBERS"]
myst_substitutions = {name: f"{number:,}" for name, number in _numbers.items()}
_tables = run_path(str(Path(__file__).with_name("tables.py")))
default_role = "py:obj"
smartquotes = False  # Would turn --flag into a dash.

autodoc_default_options = {"members": True}
autodoc_member_order = "bysource"
autodoc_typehints = "description"
autodoc_typehints_description_target = "documented"
autodoc_preserve_defaults = True
python_maximum_signature_line_length = 100
napoleon_google_docstring = False
napoleon_use_ivar = True
napoleon_use_rtype = False
strip_signature_backslash = True  # Keeps the underscore of the parameter super_.
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = f"crescando {release}"
html_show_copyright = False


class Defaults(SphinxDirective):
    """Render the defaults of a settings dataclass as a table."""

    required_arguments = 1

    def run(self) -> list[Node]:
        rows = [
            f"| `{field.name}` | `{_literal(field.default)}` |"
            for field in fields(resolve_name(self.arguments[0]))
            if field.default is not MISSING
        ]
        return self.parse_text_to_nodes("\n".join(["| Setting | Default |", "| --- | --- |", *rows]))


class Functions(SphinxDirective):
    """Render one family of the function registry as a table."""

    required_arguments = 1

    def run(self) -> list[Node]:
        return self.parse_text_to_nodes(_tables["reference_table"](self.arguments[0]))


class Overloads(SphinxDirective):
    """Render some families as the functions and operators of SQL."""

    required_arguments, final_argument_whitespace = 1, True

    def run(self) -> list[Node]:
        return self.parse_text_to_nodes(_tables["postgres_table"](self.arguments[0].split(", ")))


class Types(SphinxDirective):
    """Render the registry of column types as a table."""

    def run(self) -> list[Node]:
        return self.parse_text_to_nodes(_tables["type_table"]())


def _literal(value: Any) -> str:
    return f"{value:_}" if type(value) is int else repr(value)


def _split_attributes(app: Sphinx, what: str, name: str, obj: Any, options: Any, lines: list[str]) -> None:
    """Give each name in ``a, b : type`` its own entry; Sphinx would take ``a`` for a type."""
    head, title, rest = "\n".join(lines).partition("Attributes\n---")
    entry = re.compile(r"^(\w+(?:, \w+)+)((?: : .*)?$(?:\n .*)*)", re.MULTILINE)
    rest = entry.sub(lambda found: "\n".join(each + found[2] for each in found[1].split(", ")), rest)
    if title:
        lines[:] = (head + title + rest).split("\n")


def setup(app: Sphinx) -> None:
    app.connect("autodoc-process-docstring", _split_attributes, priority=400)
    app.add_directive("defaults", Defaults)
    app.add_directive("functions", Functions)
    app.add_directive("overloads", Overloads)
    app.add_directive("types", Types)
