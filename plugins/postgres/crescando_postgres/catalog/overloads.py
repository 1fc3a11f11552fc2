"""The functions, operators and casts that the binder accepts, as the catalog lists them."""

from collections.abc import Iterator, Mapping
from functools import cache
from itertools import permutations
from typing import NamedTuple

from crescando.catalog.sequences import FUNCTIONS as SEQUENCE_FUNCTIONS
from crescando.compute.functions.registry import IMPLICIT, OVERLOADS
from crescando.errors import PostgresError
from crescando.sql.aggregates import SIGNATURES
from crescando.sql.postgres import functions, oids, rules, values
from crescando.sql.postgres.overloads import is_implicit
from crescando.sql.postgres.system import Functions, type_named
from crescando.sql.postgres.types import OF_STORED
from crescando.sql.tree import column
from crescando_postgres.catalog.builtin import TYPES, io_functions
from crescando_postgres.catalog.signatures import declared_signatures

SYMBOLS = frozenset("+-*/<>=~!@#%^&|?")

FUNCTIONS = Functions(take_session=True)
"""The system functions. Each receives the `Session` before its arguments."""

_FIRST_OID = 7000
_VOLATILE = (
    *("random", "random_normal", "array_sample", "array_shuffle", "clock_timestamp"),
    *("gen_random_uuid", "uuid_generate_v4", "uuidv4", "uuidv7"),
    *SEQUENCE_FUNCTIONS,
)
_WITH_MODIFIER = ("array", "domain", "numeric", "bpchar", "varchar", "time", "interval", "record")
"""The prefixes of the input functions that also take an element type and a type modifier."""


class Procedure(NamedTuple):
    """A function or an operator, with the names of its types in ``pg_type``."""

    name: str
    arguments: tuple[str, ...]
    result: str
    is_variadic: bool = False
    volatility: str = "i"
    is_strict: bool = True
    returns_set: bool = False

    @property
    def kind(self) -> str:
        """``prokind``, or "o" for an operator."""
        if SYMBOLS.issuperset(self.name):
            return "o"
        return "a" if functions.is_aggregate(self.name) else "w" if self.name in SIGNATURES else "f"

    @property
    def argument_oids(self) -> list[int]:
        return [TYPES[each].oid for each in self.arguments]


def _of_types() -> Iterator[Procedure]:
    generic = {"array": "anyarray", "enum": "anyenum", "domain": "any"}
    for kind in (*TYPES.values(), *(TYPES["text"]._replace(kind=each) for each in "ed")):
        reader, writer, receiver, sender = io_functions(kind).values()
        own = generic.get(reader.partition("_")[0], kind.name)
        more = ("oid", "int4") if reader.startswith(_WITH_MODIFIER) else ("oid",) * (kind.kind == "e")
        yield Procedure(reader, ("cstring", *more), own)
        yield Procedure(receiver, ("internal", *more), own)
        if kind.kind != "d":
            yield Procedure(writer, (own,), "cstring")
            yield Procedure(sender, (own,), "bytea")


def _of_binder() -> Iterator[Procedure]:
    for name in sorted(OVERLOADS.keys() - {"_", "cast"}):
        for overload, entry in OVERLOADS[name]:
            given = tuple(each for each in overload.arguments if each not in IMPLICIT)
            volatility = "i" if given == overload.arguments else "s"
            yield Procedure(
                name, given, overload.result, entry.is_variadic, volatility, not entry.accepts_null
            )
    declared = list(declared_signatures())
    for name, given, result, is_variadic in declared:
        volatility = "s" if "timestamptz" in (*given, result) or "any" in given else "i"
        is_strict = not {"any", "anycompatiblearray"} & {*given}
        returns_set = name in rules.SETS or name.endswith("recordset")
        yield Procedure(name, given, result, is_variadic, volatility, is_strict, returns_set)
    for name in sorted(SIGNATURES.keys() - {"grouping", *(each[0] for each in declared)}):
        if (own := SIGNATURES[name]).in_postgres and own.result:
            given = tuple(OF_STORED[each].name for each in own.arguments if each)
            yield Procedure(name, given, OF_STORED[own.result].name)


def _of_server() -> Iterator[Procedure]:
    for key, entry in sorted(FUNCTIONS.items()):
        name, _, output = key.partition(".")
        *given, result = ("_" * each.is_array + each.name for each in (*entry.arguments, entry.result))
        flags = False, "sv"[entry.is_volatile], entry.is_strict, bool(output)
        for n in range(entry.n_required, len(given) + 1):
            yield Procedure(name, tuple(given[:n]), "record" if output else result, *flags)


@cache
def procedures() -> Mapping[int, Procedure]:
    """Return the functions and operators by OID."""
    found: dict[tuple[object, ...], Procedure] = {}
    for each in (*_of_types(), *_of_binder(), *_of_server()):
        if {*each.arguments, each.result} <= TYPES.keys() and " " not in each.name:
            found.setdefault(each[:2], each._replace(volatility="v") if each.name in _VOLATILE else each)
    return dict(enumerate(found.values(), _FIRST_OID))


@cache
def procedure_oids() -> Mapping[str, list[int]]:
    """Return the OIDs of the overloads of each name."""
    found: dict[str, list[int]] = {}
    for oid, each in procedures().items():
        found.setdefault(each.name, []).append(oid)
    return found


def casts() -> Iterator[tuple[int, int, str]]:
    """Yield the source, the target and the ``castcontext`` of each cast, by binding it.

    As in PostgreSQL, conversions through the text form of a type are not listed.
    """
    kinds = [type_named(x.name) for x in oids.TYPES.values() if x.category not in ("", "array")]
    for source, target in permutations(kinds, 2):
        if (source.category == "string") != (target.category == "string"):
            continue
        value, context = values.Value(column("", "x"), source), ""
        try:
            values.explicitly(value, target)
            context = "e"
            values.assigned(value, target, "x")
            context = "i" if is_implicit(source, target) else "a"
        except PostgresError:
            pass
        if context:
            yield source.oid, target.oid, context
