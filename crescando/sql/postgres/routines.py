"""The conversions that the client evaluates, such as those that need the catalog of a server."""

from collections.abc import Callable
from functools import partial
from typing import Any

from crescando.catalog.datatypes.array_literals import mapped
from crescando.sql.postgres import oids
from crescando.sql.postgres.system import Functions

ROUTINES = Functions()
_add, _define = ROUTINES.add, ROUTINES.define


def _alias_in(kind: str, session: Any, name: str) -> Any:
    return session.oid_of(name, kind)


def _alias_out(kind: str, session: Any, oid: int) -> Any:
    return session.name_of(oid, kind)


def _each(convert: Callable[..., Any], kind: str, session: Any, array: list[Any]) -> list[Any]:
    return mapped(partial(convert, kind, session), array)


for _kind in (oids.TYPES[each].name for each in oids.ALIASES):
    _add(f"{_kind} input", f"text -> {_kind}", partial(_alias_in, _kind), takes_session=True)
    _add(f"{_kind} output", "oid -> text", partial(_alias_out, _kind), takes_session=True)
    _add(f"_{_kind} input", f"_text -> _{_kind}", partial(_each, _alias_in, _kind), takes_session=True)
    _add(f"_{_kind} output", "_oid -> _text", partial(_each, _alias_out, _kind), takes_session=True)
