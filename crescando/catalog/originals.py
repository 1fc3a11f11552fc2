"""Stored SQL as it was declared in PostgreSQL's dialect, which the binder's result no longer shows.

A *template* is PostgreSQL's SQL in which each name that can change is a `Mention`. It is only reflected,
never executed. It is found by the stored SQL that it stands for, and so cannot outlive that.
"""

import re
from collections.abc import Callable, Mapping
from typing import NamedTuple

from crescando.catalog.constraints import renamed_in

Original = tuple[str, str, str]
"""The column that a default or generation expression belongs to, the stored SQL, and its template.

The first two are empty for the query of a view.
"""

_MENTION = re.compile("\0(.*?)\0(.*?)\0(.*?)\0", re.DOTALL)


class Mention(NamedTuple):
    """A variable part of a template. It is delimited by NUL, which PostgreSQL's SQL cannot contain.

    ========  ======================================  ==========================================
    kind      name                                    member
    ========  ======================================  ==========================================
    table     the stored name                         its alias, or empty if one follows
    column    that of the table; empty for the own    the column
    regclass  the stored name of a sequence
    type      the OID of an enum or domain
    label     the OID of an enum                      a label, inside a string
    element   the OID of an enum                      a label, inside an array literal
    with      a WITH query, which can hide a table
    alias     the name of an output                   "column" if it is needless after that name
    output    the position of a column of the view    likewise
    typeof    the same, for the type of that column
    either    SQL for the full form                   SQL for the pretty form
    ========  ======================================  ==========================================
    """

    kind: str
    name: str
    member: str = ""

    def __str__(self) -> str:
        return f"\0{self.kind}\0{self.name}\0{self.member}\0"


def mentions_in(template: str) -> list[Mention]:
    """Return the variable parts of a template."""
    return [Mention(*each) for each in _MENTION.findall(template)]


def filled(template: str, fill: Callable[[Mention], Mention | str]) -> str:
    """Replace each mention, from left to right."""
    return _MENTION.sub(lambda found: str(fill(Mention(*found.groups()))), template)


def template_for(originals: tuple[Original, ...], sql: str = "", column: str = "") -> str:
    """Return the template of stored SQL, or an empty string."""
    return next((each[2] for each in originals if each[:2] == (column, sql)), "")


def after_rename(
    originals: tuple[Original, ...], old: str, new: str, members: Mapping[str, str]
) -> tuple[Original, ...]:
    """Follow the new name of a table or view, and those of its columns."""
    return _following(originals, ("table", "column"), old, new, members)


def after_sequence_rename(originals: tuple[Original, ...], names: Mapping[str, str]) -> tuple[Original, ...]:
    """Follow new stored names of sequences."""
    for old, new in names.items():
        originals = _following(originals, ("regclass",), old, new, {})
    return originals


def after_type_change(
    originals: tuple[Original, ...], old: int, new: int, labels: Mapping[str, str]
) -> tuple[Original, ...]:
    """Follow the new OID of a type, and its renamed labels."""
    return _following(originals, ("type", "label", "element"), str(old), str(new), labels)


def _following(
    originals: tuple[Original, ...], kinds: tuple[str, ...], old: str, new: str, members: Mapping[str, str]
) -> tuple[Original, ...]:
    def follow(x: Mention) -> Mention:
        if x.kind not in kinds or x.name != old:
            return x
        return Mention(x.kind, new, x.member if x.kind == "table" else members.get(x.member, x.member))

    return tuple((column, sql, filled(template, follow)) for column, sql, template in originals)


def after_column_rename(originals: tuple[Original, ...], names: Mapping[str, str]) -> tuple[Original, ...]:
    """Follow new names of the table's own columns."""
    followed = after_rename(originals, "", "", names)
    return tuple((names.get(x, x), renamed_in(sql, names), template) for x, sql, template in followed)


def after_respelling(originals: tuple[Original, ...], change: Callable[[str], str]) -> tuple[Original, ...]:
    """Follow a change of stored SQL that keeps its meaning, or that drops it by returning an empty string."""
    return tuple(
        (x, sql and change(sql), template) for x, sql, template in originals if not sql or change(sql)
    )
