"""Read the definitions of the source's functions. Only those with a parsed body need locks on tables."""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec
from msgspec import Struct

from crescando.catalog.source_functions import Parameter, SourceFunction
from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.plpgsql import returned_query
from crescando_postgres.follow.problems import LockedError

QUERIES_LENGTH_MAX = 1 << 20
"""The characters of all bodies together, which every copy of the catalog contains."""

_WITHOUT_EFFECT = re.compile(
    r"enable_.*|jit.*|.*_cost|.*_mem|.*_timeout|.*_collapse_limit|.*parallel.*|plan_cache_mode|.*_min_messages"
)
"""The built-in settings that affect a query only if it reads them. A custom setting has a dot in its name."""

_FIRST_USER_OID = 16384

# A built-in function is read only for its signature, and one of an extension only if it competes with
# another for arguments of the store's types. The version of a parsed body includes the names that it is
# printed with.
_QUERY = """
    WITH own AS (
        SELECT p.oid, proname FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace
        WHERE p.oid >= 16384 AND prokind <> 'p' AND nspname !~ '^(pg_temp_|information_schema$)'
            AND prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype) AND NOT EXISTS (
                SELECT FROM pg_depend
                WHERE classid = 'pg_proc'::regclass AND objid = p.oid
                AND (deptype = 'i' OR deptype = 'e' AND (
                    16384 <= ANY (proargtypes::oid[] || prorettype) OR proname = 'gen_random_uuid'
                    OR NOT EXISTS (
                        SELECT FROM pg_proc b WHERE b.proname = p.proname AND NOT EXISTS (
                            SELECT FROM pg_depend
                            WHERE classid = 'pg_proc'::regclass AND objid = b.oid AND deptype = 'e'))))))
    SELECT to_json(ARRAY(SELECT json_build_object(
        'oid', p.oid::int8, 'schema', nspname, 'name', proname, 'kind', prokind, 'language', lanname,
        'is_definer', prosecdef, 'is_strict', proisstrict, 'returns_set', proretset,
        'callers', CASE WHEN 0 <> ALL (grantees) THEN ARRAY(
            SELECT rolname FROM pg_roles WHERE oid = ANY (grantees) ORDER BY 1) END,
        'settings', coalesce(proconfig, '{}'), 'result', format_type(prorettype, -1),
        'source', CASE
            WHEN lanname = 'sql' OR lanname = 'plpgsql' AND prosrc ~* 'begin[[:space:]]*(return|--|/[*])'
            THEN prosrc ELSE '' END,
        'version', CASE WHEN prosqlbody IS NULL THEN '' ELSE concat(p.xmin, ARRAY(
            SELECT concat(pg_describe_object(refclassid, refobjid, refobjsubid), ARRAY(
                SELECT enumlabel FROM pg_enum WHERE enumtypid = refobjid ORDER BY oid))
            FROM pg_depend WHERE classid = 'pg_proc'::regclass AND objid = p.oid ORDER BY 1)) END,
        'arguments', ARRAY(
            SELECT json_build_array(
                coalesce(proargmodes[n], 'i'), coalesce(proargnames[n], ''), format_type(kind, -1),
                coalesce(pg_get_function_arg_default(p.oid, n::int), ''))
            FROM unnest(coalesce(proallargtypes, proargtypes::oid[])) WITH ORDINALITY u (kind, n) ORDER BY n),
        'fields', ARRAY(
            SELECT json_build_array(attname, format_type(atttypid, atttypmod))
            FROM pg_type t JOIN pg_attribute ON attrelid = typrelid
            WHERE t.oid = prorettype AND attnum > 0 AND NOT attisdropped ORDER BY attnum),
        'views', ARRAY(
            SELECT DISTINCT ev_class::int8 FROM pg_depend JOIN pg_rewrite r ON r.oid = objid
            WHERE classid = 'pg_rewrite'::regclass AND refclassid = 'pg_proc'::regclass AND refobjid = p.oid))
    FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace JOIN pg_language l ON l.oid = prolang,
        LATERAL (
            SELECT ARRAY(SELECT grantee FROM aclexplode(coalesce(proacl, acldefault('f', proowner))))
        ) acl (grantees)
    WHERE p.oid IN (
        SELECT oid FROM own UNION SELECT b.oid FROM own JOIN pg_proc b USING (proname)
        WHERE b.pronamespace = 'pg_catalog'::regnamespace AND b.oid < 16384)
    ORDER BY p.oid))"""


class _Argument(NamedTuple):
    """An input or an output. Its mode is one of ``pg_proc.proargmodes``."""

    mode: str
    name: str
    type_name: str
    default: str


class _Row(Struct, frozen=True):
    """A row of ``pg_proc``. It has a `version` instead of a `source` if its body is stored in parsed form."""

    oid: int
    schema: str
    name: str
    kind: str
    language: str
    is_definer: bool
    is_strict: bool
    returns_set: bool
    settings: tuple[str, ...]
    result: str
    source: str
    version: str
    arguments: tuple[_Argument, ...]
    fields: tuple[Parameter, ...]
    views: tuple[int, ...]
    callers: tuple[str, ...] | None


class Procedure(NamedTuple):
    """A function, and the OIDs of the views that call it."""

    function: SourceFunction
    views: tuple[int, ...]


class Procedures:
    """The functions of the source's users, except for procedures and those of triggers and extensions."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._printed: dict[tuple[int, str], str] = {}
        """The parsed bodies as queries, by OID and version."""

    def read(self, differences: Mapping[int, Sequence[str]] | None = None) -> list[Procedure]:
        """Return the current definitions, with the `SourceFunction.differences` for each OID."""
        [[encoded]] = self._link.run_when_changed(_QUERY)
        rows = msgspec.json.decode(encoded, type=list[_Row])
        versions = {(each.oid, each.version) for each in rows}
        self._printed = {key: query for key, query in self._printed.items() if key in versions}
        found, room = [], QUERIES_LENGTH_MAX
        for row in rows:
            query, problem = "", ""
            if row.oid >= _FIRST_USER_OID and not (problem := _obstacle(row)):
                body = self._parsed_body(row) if row.version else _written_body(row)
                if body is None:
                    problem = "its definition is locked on the source"
                elif len(body) > room:
                    problem = f"the source's functions exceed {QUERIES_LENGTH_MAX:,} characters"
                else:
                    query, room = body, room - len(body)
            function = _function(row, query, problem, (differences or {}).get(row.oid, ()))
            found.append(Procedure(function, row.views))
        return found

    def _parsed_body(self, row: _Row) -> str | None:
        key = row.oid, row.version
        if key not in self._printed:
            with suppress(LockedError):
                [[body]] = self._link.run(f"SELECT pg_get_function_sqlbody({row.oid})")
                if body.startswith("RETURN "):
                    self._printed[key] = f"SELECT {body.removeprefix('RETURN ')}"
                else:
                    self._printed[key] = body.removeprefix("BEGIN ATOMIC").removesuffix("END")
        return self._printed.get(key)


def _written_body(row: _Row) -> str | None:
    return row.source if row.language == "sql" else returned_query(row.source, returns_set=row.returns_set)


def _obstacle(row: _Row) -> str:
    """Return why a function cannot arrive, whatever its body."""
    if row.kind != "f":
        return "it is an aggregate or a window function"
    if row.language == "plpgsql":
        if _written_body(row) is None:
            return "it is written in plpgsql, and its body is not one RETURN"
        # PL/pgSQL also counts the outputs.
        if re.search("o[ibv]", "".join(each.mode for each in row.arguments)) and "$" in row.source:
            return "it numbers its parameters, of which an output precedes an input"
    elif row.language != "sql":
        return f"it is written in {row.language}"
    if row.is_definer:
        return "it is SECURITY DEFINER"
    if row.result == "record" and not any(each.mode in "obt" for each in row.arguments):
        return "it returns a record without declaring its columns"
    for name in _other_settings(row):
        if "." in name or not _WITHOUT_EFFECT.fullmatch(name):
            return f"it sets {name}"
    return ""


def _other_settings(row: _Row) -> tuple[str, ...]:
    """Return the names in a function's SET clauses, except for ``search_path``."""
    return tuple(each.partition("=")[0] for each in row.settings if not each.startswith("search_path="))


def _function(row: _Row, query: str, problem: str, differences: Sequence[str]) -> SourceFunction:
    inputs = [each for each in row.arguments if each.mode in "ibv"]
    declared = tuple(Parameter(each.name, each.type_name) for each in row.arguments if each.mode in "obt")
    outputs = row.fields or declared or (Parameter("", row.result),)
    if returns_row := bool(row.fields) or len(declared) > 1:
        outputs = tuple(Parameter(x.name or f"column{n}", x.type_name) for n, x in enumerate(outputs, 1))
    paths = [each.partition("=")[2] for each in row.settings if each.startswith("search_path=")]
    return SourceFunction(
        row.schema,
        row.name,
        parameters=tuple(Parameter(each.name, each.type_name, each.default) for each in inputs),
        outputs=outputs if query else (),
        is_variadic=any(each.mode == "v" for each in inputs),
        is_strict=row.is_strict,
        returns_row=returns_row,
        returns_set=row.returns_set,
        query=query,
        search_path=paths[0] if paths else None,
        problem=problem,
        is_parsed=bool(row.version),
        is_procedural=row.language == "plpgsql",
        differences=tuple(differences),
        ignored_settings=_other_settings(row),
        oid=row.oid,
        callers=row.callers,
    )
