"""The rows of ``pg_proc``, ``pg_operator`` and ``pg_cast`` for the overloads of the function registry."""

from __future__ import annotations

from collections import defaultdict
from functools import cache

from crescando.engine.functions.registry import IMPLICIT, OVERLOADS
from crescando.sql.postgres.overloads import is_implicit
from crescando.sql.postgres.system import type_named
from crescando_postgres.catalog.builtin import NAMESPACES, OWNER_OID, TYPES
from crescando_postgres.catalog.relations import RELATIONS, Row

_FIRST_OID = 8000
SYMBOLS = frozenset("+-*/<>=~!@#%^&|?")


@cache
def overload_rows() -> dict[str, list[Row]]:
    """Return the rows by relation name. What the binder implements itself, such as ``+``, is not listed."""
    rows, system = defaultdict(list), NAMESPACES["pg_catalog"]
    found = {
        (name, *(each for each in overload.arguments if each not in IMPLICIT)): (overload, entry)
        for name in sorted(OVERLOADS)
        for overload, entry in reversed(OVERLOADS[name])
    }
    for oid, ((name, *kinds), (overload, entry)) in enumerate(found.items(), _FIRST_OID):
        if not {*kinds, overload.result} <= TYPES.keys():
            continue
        *arguments, result = (TYPES[each].oid for each in (*kinds, overload.result))
        row: Row = {"oid": oid}
        if name == "cast":
            relation, is_free = "pg_cast", is_implicit(type_named(kinds[0]), type_named(overload.result))
            row.update(castsource=arguments[0], casttarget=result, castcontext="ei"[is_free], castmethod="f")
        elif SYMBOLS.issuperset(name):
            relation, (left, right) = "pg_operator", [0, *arguments][-2:]
            row.update(oprname=name, oprnamespace=system, oprkind="b" if left else "l")
            row.update(oprleft=left, oprright=right, oprresult=result)
        elif name.isidentifier() and name != "_":
            relation, is_stable = "pg_proc", len(kinds) < len(overload.arguments)
            row.update(proname=name, pronamespace=system, proowner=OWNER_OID, prokind="f", proparallel="s")
            row.update(pronargs=len(arguments), proargtypes=arguments, prorettype=result)
            row.update(proisstrict=not entry.accepts_null, provolatile="is"[is_stable], prosrc=entry.operator)
            row["provariadic"] = arguments[-1] if entry.is_variadic else 0
        else:
            continue
        rows[relation].append(RELATIONS[relation].defaults | row)
    return rows
