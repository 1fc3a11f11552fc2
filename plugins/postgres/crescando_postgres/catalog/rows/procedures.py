"""The rows that describe functions, operators and casts."""

from collections.abc import Iterator

from crescando.compute.functions.formatting import KEYWORDS
from crescando.sql.aggregates import SIGNATURES
from crescando_postgres.catalog import builtin
from crescando_postgres.catalog.builtin import OWNER_OID, SYSTEM_OID, TYPES
from crescando_postgres.catalog.overloads import casts, procedures
from crescando_postgres.catalog.relations import Row, rows_of

_INTERNAL = 12
_FIRST_CAST_OID = 10_000


@rows_of("pg_language", "constant")
def _languages() -> Iterator[Row]:
    yield {"oid": _INTERNAL, "lanname": "internal", "lanowner": OWNER_OID}


@rows_of("pg_proc", "constant")
def _functions() -> Iterator[Row]:
    for oid, each in procedures().items():
        if each.kind != "o":
            yield {
                "oid": oid,
                "proname": each.name,
                "pronamespace": SYSTEM_OID,
                "proowner": OWNER_OID,
                "prolang": _INTERNAL,
                "provariadic": TYPES[each.arguments[-1].removeprefix("_")].oid if each.is_variadic else 0,
                "prokind": each.kind,
                "proisstrict": each.is_strict and each.kind == "f",
                "proretset": each.returns_set,
                "provolatile": each.volatility,
                "proparallel": "s",
                "pronargs": len(each.arguments),
                "prorettype": TYPES[each.result].oid,
                "proargtypes": each.argument_oids,
                "prosrc": each.name,
            }


@rows_of("pg_aggregate", "constant")
def _aggregates() -> Iterator[Row]:
    for oid, each in procedures().items():
        if each.kind == "a":
            is_ordered = each.name in SIGNATURES and SIGNATURES[each.name].is_ordered_set
            n_direct = is_ordered * (len(each.arguments) - 1)
            yield {"aggfnoid": oid, "aggkind": "no"[is_ordered], "aggnumdirectargs": n_direct}


@rows_of("pg_operator", "constant")
def _operators() -> Iterator[Row]:
    for oid, each in procedures().items():
        if each.kind == "o":
            left, right = [0, *each.argument_oids][-2:]
            row = {"oid": oid, "oprname": each.name, "oprnamespace": SYSTEM_OID, "oprowner": OWNER_OID}
            row.update(oprkind="b" if left else "l", oprleft=left, oprright=right)
            yield row | {"oprresult": TYPES[each.result].oid}


@rows_of("pg_cast", "constant")
def _casts() -> Iterator[Row]:
    for oid, (source, target, context) in enumerate(casts(), _FIRST_CAST_OID):
        yield {
            "oid": oid,
            "castsource": source,
            "casttarget": target,
            "castcontext": context,
            "castmethod": "f",
        }


@rows_of("pg_get_keywords", "constant")
def _keywords() -> Iterator[Row]:
    return ({"word": each, "catcode": "R" if each in builtin.RESERVED else "C"} for each in sorted(KEYWORDS))
