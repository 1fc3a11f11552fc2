"""Records the outcome of a seeded corpus of statements, and compares two recordings.

    python -m tests.sql.recording record old.jsonl --interface server
    python -m tests.sql.recording record new.jsonl --replay old.jsonl
    python -m tests.sql.recording compare old.jsonl new.jsonl

A line holds a step and its outcome. Part of the corpus comes from the tests, so it changes with them;
`--replay` repeats the steps of an earlier recording instead. To record another checkout, run this file as a
script with that checkout and its plug-ins on PYTHONPATH. It therefore uses only the public API and two hooks.
"""

import argparse
import ast
import datetime as dt
import json
import random
import re
import runpy
import sys
import time
from collections import Counter, defaultdict
from contextlib import ExitStack, suppress
from decimal import Decimal
from enum import Enum
from itertools import islice
from pathlib import Path
from unittest.mock import patch

import duckdb
import msgspec

import crescando
from crescando.composition.backend.driver import ClientDriver
from crescando.query.execute.interpreter.operators import Interpreter
from tests.sql import generator, joins, sqllogic
from tests.sql.sqllogic_format import Query, read_file

ROOT = Path(generator.__file__).parents[2]
# Their statements run until they are cancelled, exhaust a limit, store random values, or test the recorder.
_UNRECORDED = (
    "test_analytic_execution.py",
    "test_draws.py",
    "test_exit.py",
    "test_memory_limit.py",
    "test_recording.py",
    "test_rewrite_limits.py",
)
POSTGRES_TESTS = ROOT / "plugins/postgres/tests"
TIMEOUT_S = 60

STEP = "interface", "section", "action", "sql", "parameters"
"""The keys of a line that identify its step. The others are the outcome."""

_TOKEN = (
    r"""(?s)\b[eE]'(?:\\.|[^'])*'|'(?:''|[^'])*'|"[^"]*"|\$(\w*)\$.*?\$\1\$|--[^\n]*|/\*.*?\*/|[$\w.]+|\S"""
)
_STATEMENT = re.compile(
    r"[\s(]*(SELEC|WITH |VALUES|TABLE |EXPLAIN|INSERT|REPLACE|UPDATE|DELETE|CREATE|ALTER|DROP|TRUNCATE)"
)
_QUERY = re.compile(r"(?is)[\s(]*(SELECT|VALUES|TABLE|EXPLAIN|WITH(?!.*\b(INSERT|UPDATE|DELETE)\b))")
_VOLATILE = re.compile(r"(?i)random|now\(|_timestamp\(|current_(time|date)|localtime|backend_pid|version\(")
_ENDLESS = re.compile(r"(?s)pg_sleep|generate_series\(1, \d{9}|RECURSIVE(?!.*WHERE)")
_HIDDEN_KEY = re.compile(r"(?<=key )\(-?\d{5,}, \d+\)")
_SIZE_READ = "aggregates=((count, None, n))"
"""Ends the shape that refreshes the statistics of a join."""

_PARAMETER_TYPES = {"int": (int, 23), "decimal": (Decimal, 1700), "float": (float, 701), "str": (str, 25)}
_PARAMETER_TYPES["unknown"] = str, 0


# Running steps.
def _plain(value, omitted=()):
    """Return a struct as JSON values, without its empty fields."""
    if isinstance(value, msgspec.Struct):
        fields = ((name, getattr(value, name)) for name in value.__struct_fields__ if name not in omitted)
        return {name: _plain(each, omitted) for name, each in fields if each not in (None, "", ())}
    if isinstance(value, tuple | list):
        return [_plain(each, omitted) for each in value]
    if isinstance(value, bool | int | str | None):
        return value
    return str(value.value if isinstance(value, Enum) else value)


def _type(kind):
    return str(getattr(kind, "value", kind))


def _shape(shape, schemas):
    """Return a shape as a string, with names instead of catalog ids, which depend on earlier steps."""
    table = next((each for each in schemas if each.id == shape.table), None)
    names = {each.id: each.name for each in table.columns} if table else {}

    def shown(node):
        match type(node).__name__:
            case "ColumnRef":
                return f"{names.get(node.column, node.column)}:{_type(node.type)}"
            case "Parameter":
                return f"${node.index}{'[]' * node.many}:{_type(node.type)}"
            case "Apply":
                return f"{node.op}{shown(node.args)}:{_type(node.type)}"
        if isinstance(node, msgspec.Struct):
            node = msgspec.structs.astuple(node)
        return f"({', '.join(map(shown, node))})" if isinstance(node, tuple) else str(node)

    clauses = msgspec.structs.asdict(shape)
    for name in ("kind", "table", "schema_version", "names"):
        del clauses[name]
    parts = (f"{name}={shown(value)}" for name, value in clauses.items() if value)
    return " ".join([shape.kind.value, table.name if table else "?", *parts])


class _Recorder:
    """Runs steps on a store of its own and writes their lines."""

    def __init__(self, stack, file):
        self.section, self._file = "", file
        self._shapes, self._executor = [], None
        submit_batch = ClientDriver.submit_batch

        def submit(driver, requests, *args, **kwargs):
            for request in requests:
                self._shapes += [request.shape, *(step.shape for step in request.steps)]
            return submit_batch(driver, requests, *args, **kwargs)

        def noting(method, executor="duckdb"):
            def call(*args, **kwargs):
                self._executor = executor
                return method(*args, **kwargs)

            return call

        stack.enter_context(patch.object(ClientDriver, "submit_batch", submit))
        # A scan that skipped the log would not be recorded.
        stack.enter_context(patch.object(ClientDriver, "scan_now", lambda *_: None, create=True))
        for name in ("sql", "execute"):
            method = noting(getattr(duckdb.DuckDBPyConnection, name))
            stack.enter_context(patch.object(duckdb.DuckDBPyConnection, name, method))
        # A kept program runs without new SQL.
        fetch = noting(duckdb.DuckDBPyRelation.to_arrow_reader)
        stack.enter_context(patch.object(duckdb.DuckDBPyRelation, "to_arrow_reader", fetch))
        stack.enter_context(patch.object(Interpreter, "run", noting(Interpreter.run, "interpreter")))
        self.store = stack.enter_context(crescando.open(timeout_s=TIMEOUT_S))
        self.store.sql("WITH started AS (SELECT 1) SELECT * FROM started")
        days = (dt.datetime.now(dt.UTC).date() + dt.timedelta(n) for n in (-1, 0, 1))
        self._now = re.compile(f"({'|'.join(map(str, days))})([ T][0-9:.+]+)?")

    def step(self, action, sql="", parameters=()):
        """Run and record one step; return whether it succeeded. A parameter is a type name and a string."""
        schemas = self.store.schemas()
        self._shapes, self._executor = [], None
        try:
            outcome = getattr(self, f"_{action}")(sql, parameters)
        except Exception as error:  # noqa: BLE001  # An internal error is an outcome too.
            outcome = {"error": type(error).__name__, "position": getattr(error, "position", None)}
            outcome["message"] = _HIDDEN_KEY.sub("<hidden key>", str(error))
        if action not in ("clear", "setup", "stored", "describe"):
            outcome |= self._requests([*schemas.values(), *self.store.schemas().values()])
        if "rows" in outcome:
            outcome["rows"] = _stable_rows(sql, outcome["rows"])
        step = dict(zip(STEP, (self.interface, self.section, action, sql, parameters), strict=True))
        outcome = json.loads(self._now.sub("<now>", json.dumps(outcome)))
        print(json.dumps(step | outcome), file=self._file)
        return "error" not in outcome

    def _requests(self, schemas):
        sent = [each for each in self._shapes if each is not None]
        if not self._executor and any(getattr(each, "relation", None) for each in sent):
            return {"path": "shared join", "shapes": []}  # Its tree depends on the age of the statistics.
        shapes = sorted(x for x in {_shape(each, schemas) for each in sent} if not x.endswith(_SIZE_READ))
        path = self._executor or ("scan" if shapes else "none")
        return {"path": path, "shapes": shapes}

    def _setup(self, sql, parameters):
        """Run a statement whose requests are of no interest."""
        return self._run(sql, parameters)

    def _clear(self, sql, parameters):
        for kind, names in (("VIEW", self.store.views), ("TABLE", self.store.tables)):
            if quoted := ['"{}"'.format(name.replace('"', '""')) for name in names()]:
                self.store.sql(f"DROP {kind} {', '.join(quoted)} CASCADE")
        return {}

    def _stored(self, sql, parameters):
        """Return the rows of all tables after a write, and also all definitions after DDL."""
        rows = {name: sorted(_rows(self.store.table(name).select())) for name in self.store.tables()}
        if re.match(r"\s*(INSERT|REPLACE|UPDATE|DELETE|WITH)", sql):
            return {"tables": rows}
        internal = "id", "version", "partition", "referenced_by", "view_sources", "has_rules"
        internal += "first_id", "sequence_id"
        schemas = sorted(self.store.schemas().items())
        return {"tables": rows, "definitions": {name: _plain(each, internal) for name, each in schemas}}


def _rows(answer):
    return [[f"{type(value).__name__} {value}" for value in row] for row in answer.rows()]


def _stable_rows(sql, rows):
    """Remove what may differ between two runs: unspecified order, clocks and time estimates."""
    if _VOLATILE.search(sql):
        return len(rows)
    if sql.lstrip().upper().startswith("EXPLAIN"):
        return [re.sub(r"\d[\d.,]*", "#", str(row)) for row in rows]
    depth, is_ordered = 0, False
    for token in re.finditer(_TOKEN, sql):
        depth += (token[0] == "(") - (token[0] == ")")
        is_ordered |= depth == 0 and token[0].upper() == "ORDER"
    return rows if is_ordered and _QUERY.match(sql) else sorted(rows, key=str)


class _StoreRecorder(_Recorder):
    interface = "store"

    def _outcome(self, result):
        outcome = {}
        if hasattr(result, "affected"):
            outcome["tag"], result = result.affected, result.returned
        if result is not None:
            outcome |= {"names": list(result.names), "types": list(map(_type, result.types))}
            outcome["rows"] = _rows(result)
        return outcome

    def _run(self, sql, parameters):
        values = [_PARAMETER_TYPES[kind][0](value) for kind, value in parameters]
        return self._outcome(self.store.sql(sql, values))

    def _describe(self, sql, parameters):
        found = self.store.describe(sql)
        return {
            "parameter types": list(map(_type, found.parameters)),
            "names": [each.name for each in found.columns],
            "types": [_type(each.type) for each in found.columns],
        }

    # Expression strings of the table API.
    def _where(self, sql, parameters):
        return self._outcome(self.store.table("t").select(["id"], sql))

    def _column(self, sql, parameters):
        return self._outcome(self.store.table("t").select(["id", sql]))

    def _set(self, sql, parameters):
        return self._outcome(self.store.table("t").update(None, sql).result())


class _ServerRecorder(_Recorder):
    """Uses libpq's calls, so that values are recorded as the server sent them."""

    interface = "server"

    def __init__(self, stack, file):
        import psycopg
        from crescando_postgres import ServerThread

        super().__init__(stack, file)
        server = stack.enter_context(ServerThread(self.store))
        self._connection = stack.enter_context(psycopg.connect(server.conninfo, autocommit=True))

    def _call(self, name, *arguments):
        """Return a call's result. The blocking calls would keep the GIL from the server's thread."""
        from psycopg.generators import execute

        getattr(self._connection.pgconn, f"send_{name}")(*arguments)
        return self._connection.wait(execute(self._connection.pgconn))[-1]

    def _outcome(self, result):
        if sqlstate := result.error_field(ord("C")):
            parts = (result.error_field(ord(field)) for field in "MDH")
            message = "\n".join(each.decode() for each in parts if each)
            position = int(result.error_field(ord("P")) or 0)
            return {"error": sqlstate.decode(), "position": position, "message": message}
        columns = range(result.nfields)
        rows = ([result.get_value(row, n) for n in columns] for row in range(result.ntuples))
        return {
            "names": [result.fname(n).decode() for n in columns],
            "types": [[result.ftype(n), result.fmod(n)] for n in columns],
            "rows": [[None if value is None else value.decode() for value in row] for row in rows],
            "tag": (result.command_status or b"").decode(),
        }

    def _run(self, sql, parameters):
        if not parameters:
            return self._outcome(self._call("query", sql.encode()))
        described = self._describe(sql, parameters)
        if "error" in described:
            return described
        outcome = self._outcome(self._call("query_prepared", b"", [x.encode() for _, x in parameters]))
        return outcome | {"parameter types": described["parameter types"]}

    def _describe(self, sql, parameters):
        oids = [_PARAMETER_TYPES[kind][1] for kind, _ in parameters]
        outcome = self._outcome(self._call("prepare", b"", sql.encode(), oids))
        if "error" in outcome:
            return outcome
        result = self._call("describe_prepared", b"")
        outcome = {key: value for key, value in self._outcome(result).items() if key not in ("rows", "tag")}
        return outcome | {"parameter types": [result.param_type(n) for n in range(result.nparams)]}


RECORDERS = {each.interface: each for each in (_StoreRecorder, _ServerRecorder)}


# The corpus.
def _split(script):
    cuts = [-1, *(found.start() for found in re.finditer(_TOKEN, script) if found[0] == ";"), len(script)]
    return [part for n, end in enumerate(cuts[1:]) if (part := script[cuts[n] + 1 : end].strip())]


def _with_other_literals(sql):
    """Return a statement that a cache of templates may take for `sql`."""

    def changed(found):
        token, before = found[0], sql[: found.start()].upper()
        if re.fullmatch(r"'\d{4}-\d\d-\d\d.*'", token):
            return f"'2020{token[5:]}"
        if re.fullmatch(r"'.*'", token):
            return {"'hour'": "'day'", "'t'": "'f'"}.get(token, token[:-1] + "1'")
        if re.fullmatch(r"\d+(\.\d+)?", token) and not before.endswith(" BY "):
            return str(Decimal(token) + 1)
        return token

    return re.sub(_TOKEN, changed, sql)


def _with_parameters(sql, is_typed):
    """Replace the literals that are operands, arguments or values with parameters."""
    parameters = []

    def replaced(found):
        token, before = found[0], sql[: found.start()].upper()
        is_operand = re.search(
            r"([-=<>+*/%|(,]|\b(SELECT|LIKE|THEN|ELSE|BETWEEN|AND|LIMIT|OFFSET)) *$", before
        )
        if not is_operand or re.search(r"(DECIMAL|NUMERIC|CHAR|FLOAT)\([\d, ]*$", before):
            return token
        if re.fullmatch(r"'.*'", token):
            kind, token = "str", token[1:-1].replace("''", "'")
        elif re.fullmatch(r"\d{1,9}(\.\d+)?", token):
            kind = "int" if "." not in token else "decimal" if len(sql) % 3 else "float"
        else:
            return token
        parameters.append([kind if is_typed else "unknown", token])
        return f"${len(parameters)}"

    return re.sub(_TOKEN, replaced, sql), parameters


def _load(recorder, setup):
    recorder.step("clear")
    for sql in setup:
        recorder.step("setup", sql)


def _run(recorder, sql, parameters=()):
    """Record a statement and what it leaves in the store; return whether it may have changed anything."""
    is_done = recorder.step("run", sql, parameters)
    if is_done and not _QUERY.match(sql):
        recorder.step("stored", sql)
        return True
    return False


def _run_variants(recorder, sql, number, restore):
    """Record a statement as written, with other literals, and with parameters."""
    variants = [(sql, [])]
    if (other := _with_other_literals(sql)) != sql:
        variants.append((other, []))
    if re.match(r"SELECT|WITH|INSERT|UPDATE|DELETE", sql):
        is_served = recorder.interface == "server"
        text, parameters = _with_parameters(sql, is_typed=not is_served or number % 2)
        if parameters:
            variants.append((text, parameters))
            if not is_served:
                recorder.step("describe", text)
    for variant in variants:
        if _run(recorder, *variant):
            restore()


def _generated_tables(recorder, seed):
    """Load the generator's tables, and return a function that restores `t`."""
    rng = random.Random(f"tables {seed}")
    columns = ", ".join(f"{name} {kind}" for name, kind in generator.COLUMNS.items())
    fill = {
        table: f"INSERT INTO {table} VALUES {', '.join(generator.random_rows(rng, n_rows).values())}"
        for table, n_rows in generator.TABLES.items()
    }
    _load(recorder, [*(f"CREATE TABLE {table} ({columns})" for table in fill), *fill.values()])
    return lambda: [recorder.step("setup", sql) for sql in ("DELETE FROM t", fill["t"])]


def _generated(recorder, size):
    for seed in range(size(250)):
        if seed % 100 == 0:
            restore = _generated_tables(recorder, seed)
        sql = generator.statement(seed).sql
        _run_variants(
            recorder, re.sub(" NULLS (FIRST|LAST)", "", sql) if seed % 3 == 1 else sql, seed, restore
        )


def _joins(recorder, size):
    class Loader:
        @staticmethod
        def sql(sql):
            recorder.step("setup", sql)

    tables = ((name, re.sub(r"DOUBLE\b", "DOUBLE PRECISION", x)) for name, (x, _) in joins.TABLES.items())
    _load(recorder, [f"CREATE TABLE {name} ({x.replace('TINYINT', 'SMALLINT')})" for name, x in tables])
    for seed in range(size(90)):
        if seed % joins.STATEMENTS_PER_LOAD == 0:
            joins.load(Loader, random.Random(f"tables {seed}"))
        _run_variants(recorder, joins.statement(seed)[0], seed, restore=None)


def _expressions(recorder, size):
    restore = _generated_tables(recorder, 0)
    for seed in range(size(400)):
        make = generator._Generator(random.Random(f"expression {seed}"))
        action = make.one("where", "where", "where", "column", "column", "set")
        if action == "set":
            sql = " = ".join(make.assignment(["t"]))
        else:
            sql = make.predicate(["t"], 2) if action == "where" else f"{make.value(['t'], 2)} AS v"
        sql = re.sub(r"\bt\.", "", sql)
        for each in (sql, _damaged(sql, make.rng)):
            if recorder.step(action, each) and action == "set":
                recorder.step("stored", f"UPDATE t SET {each}")
                restore()


def _damaged(sql, rng):
    """Drop, repeat or replace one token, or cut the string off there."""
    tokens = list(re.finditer(_TOKEN, sql))
    token = rng.choice(tokens)
    before, rest = sql[: token.start()], sql[token.end() :]
    return before + rng.choice([rest, f"{token[0]} {token[0]}{rest}", rng.choice(tokens)[0] + rest, ""])


def _malformed(recorder, size):
    restore = _generated_tables(recorder, 0)
    for seed in range(size(400)):
        if _run(recorder, _damaged(generator.statement(10_000 + seed).sql, random.Random(seed))):
            restore()


def _strings_in(value, names):
    """Yield the strings in a syntax tree or a collection. Formatted strings may use the module's `names`."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, ast.Constant):
        yield from _strings_in(value.value, names)
    elif isinstance(value, ast.JoinedStr):
        with suppress(NameError, AttributeError, TypeError):  # It uses local variables.
            yield eval(ast.unparse(value), names)
    elif isinstance(value, ast.Assign) and ast.unparse(value.targets[0]) in names:
        yield from _strings_in(names[ast.unparse(value.targets[0])], names)
    elif isinstance(value, ast.AST | list | tuple | dict):
        parts = value.items() if isinstance(value, dict) else value
        for part in ast.iter_child_nodes(value) if isinstance(value, ast.AST) else parts:
            yield from _strings_in(part, names)


def _statements_in(nodes, names):
    # The parser's tests mark the position of an error with a caret.
    scripts = (re.sub(r"\^(?! )", "", each) for each in _strings_in(nodes, names))
    scripts = (each for each in scripts if _STATEMENT.match(each) and len(each) < 5000)
    return [sql for each in scripts for sql in _split(each) if _STATEMENT.match(sql)]


def _from_tests(recorder, size):
    """Run the SQL in each test on the tables of its file's fixtures. What it expects does not matter."""
    is_served = recorder.interface == "server"
    topics = ("dialect", "ddl", "catalog", "session", "values", "formats", "scripts")
    paths = [POSTGRES_TESTS / f"test_postgres_{name}.py" for name in topics]
    if not is_served:
        paths = [*ROOT.glob("tests/sql/test_*.py"), *ROOT.glob("tests/query/**/test_*.py")]
        paths = sorted((path for path in paths if path.name not in _UNRECORDED), key=lambda path: path.name)
    for path in filter(Path.exists, paths[: size(len(paths))]):
        recorder.section = path.name
        setup, groups, names = [], [], {} if is_served else runpy.run_path(path)
        for node in ast.parse(path.read_text()).body:
            if isinstance(node, ast.FunctionDef) and node.name.startswith("test"):
                groups += [[sql] for sql in _statements_in(node.decorator_list, names)]
                groups.append(_statements_in(node.body, names))
            elif isinstance(node, ast.FunctionDef) or re.match("SETUP|SCRIPT|TABLE", ast.unparse(node)):
                setup += [
                    sql for sql in _statements_in([node], names) if sql.startswith(("CREATE", "INSERT"))
                ]
            else:
                groups += [[sql] for sql in _statements_in([node], names)]
        if path.name == "test_postgres_dialect.py":
            setup = _split(runpy.run_path(POSTGRES_TESTS / "postgres_cases.py")["SETUP"])
        is_changed = True
        for group in filter(None, groups):
            if is_changed:
                _load(recorder, setup)
            is_changed = False
            for sql in group:
                if re.search(r"\$\d" if is_served else r"\$\d|\?| :\w", sql):
                    recorder.step("describe", sql)
                elif not _ENDLESS.search(sql):
                    is_changed |= _run(recorder, sql)


def _sqllogic(recorder, size):
    for path in sqllogic.corpus():
        recorder.section = path.name
        records = list(islice(read_file(path), 400))
        queries = [each.line for each in records if isinstance(each, Query)]
        chosen = set(random.Random(path.name).sample(queries, min(size(15), len(queries))))
        recorder.step("clear")
        for each in sqllogic.only_lines(records, chosen):
            for sql in _split(each.sql):
                recorder.step("run" if isinstance(each, Query) else "setup", sql)


_WITH_PARAMETERS = {
    "SELECT id FROM item WHERE i = ANY($1) OR s = ANY($2) ORDER BY id": ("{7,8}", "{A%}"),
    "SELECT id, i <> ALL($1), i = ANY($2::int8[]) FROM item ORDER BY id": ("{7,NULL}", "{}"),
    "SELECT id FROM item WHERE s LIKE $1 AND b = $2 AND m = $3": ("a\\_b", "t", "2.5"),
    "SELECT id FROM item WHERE c = $1 AND r = $2 AND y = $3": ("ab  ", "0.1", "\\x00ff"),
    "SELECT id FROM item WHERE d = ANY($1) OR ts > $2 ORDER BY 1": ("{2024-02-29}", "2024-01-31 10:00+01"),
    "SELECT id FROM item WHERE u = $1": ("A0EEBC999C0B4EF8BB6D6BB9BD380A11",),
    "SELECT id FROM item WHERE $1::int IS NULL OR i = $1 ORDER BY i LIMIT $2 OFFSET $3": ("7", "1", "0"),
    "SELECT ts + $1 * interval '1 day' FROM item ORDER BY id": ("2",),
}


def _cases(recorder, size):
    cases = runpy.run_path(POSTGRES_TESTS / "postgres_cases.py")
    setup, statements = _split(cases["SETUP"]), [*cases["EQUAL"], *cases["cases"](cases["REFUSED"])]
    _load(recorder, setup)
    recorder.step("stored")
    for sql, values in _WITH_PARAMETERS.items():
        recorder.step("run", sql, [["unknown", each] for each in values])
    for number, sql in enumerate(statements[: size(len(statements))]):
        _run_variants(recorder, sql, number, lambda: _load(recorder, setup))


_CATALOG = (
    "SELECT relname, attname, format_type(atttypid, atttypmod), attnotnull, attidentity, "
    "pg_get_expr(adbin, adrelid) FROM pg_class c JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 "
    "LEFT JOIN pg_attrdef ON adrelid = c.oid AND adnum = attnum "
    "WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'v') ORDER BY relname, attnum",
    "SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint",
    "SELECT indexname, indexdef FROM pg_indexes WHERE schemaname = 'public'",
    "SELECT viewname, definition FROM pg_views WHERE schemaname = 'public'",
)
_KINDS = {"int": "integer", "dec": "fraction", "flo": "fraction", "boo": "bool", "str": "string"}


def _ddl(recorder, size):
    ddl = runpy.run_path(POSTGRES_TESTS / "postgres_ddl_generator.py")

    def relation(schema):
        unique = [each for each in schema.constraints if type(each).__name__ == "Unique"]
        return ddl["Table"](
            schema.name,
            {each.name: _KINDS.get(_type(each.type)[:3], "time") for each in schema.columns},
            is_view=bool(schema.view),
            identities={each.name for each in schema.columns if each.identity},
            keys=[key for key in (schema.primary_key, *(each.columns for each in unique)) if key],
            constraints=[each.name for each in schema.constraints if re.fullmatch(r"\w+", each.name)],
            indexes=[each.name for each in schema.indexes],
            n_rows=0 if schema.view else len(recorder.store.table(schema.name).select().rows()),
        )

    for seed in range(size(30)):
        recorder.section = f"ddl {seed}"
        recorder.step("clear")
        make = ddl["Generator"](random.Random(f"statements {seed}"))
        for number in range(20):
            relations = [relation(schema) for _, schema in sorted(recorder.store.schemas().items())]
            _run(recorder, make.statement(relations, number)[0])
        for name in recorder.store.views():
            recorder.step("run", f"SELECT * FROM {name}")
        for sql in _CATALOG if recorder.interface == "server" and seed % 2 == 0 else ():
            recorder.step("run", sql)


SECTIONS = {
    "store": (_generated, _joins, _expressions, _malformed, _from_tests, _ddl, _sqllogic),
    "server": (_cases, _generated, _joins, _malformed, _from_tests, _ddl),
}


def record(path, interfaces=tuple(RECORDERS), scale=1.0, sections=()):
    with open(path, "w") as file:
        for interface in interfaces:
            with ExitStack() as stack:
                recorder = RECORDERS[interface](stack, file)
                for section in SECTIONS[interface]:
                    recorder.section = name = section.__name__[1:]
                    if not sections or name in sections:
                        started_s = time.process_time()
                        section(recorder, lambda n: max(1, round(n * scale)))
                        print(f"{interface}, {name}: {time.process_time() - started_s:.0f} CPU seconds")


def replay(path, lines):
    with open(path, "w") as file:
        for interface in dict.fromkeys(line["interface"] for line in lines):
            with ExitStack() as stack:
                recorder = RECORDERS[interface](stack, file)
                for line in (each for each in lines if each["interface"] == interface):
                    recorder.section = line["section"]
                    recorder.step(line["action"], line["sql"], line["parameters"])


# Comparing.
def read(path):
    with open(path) as file:
        return list(map(json.loads, file))


def _by_step(lines):
    seen, found = Counter(), {}
    for line in lines:
        step = json.dumps([line[key] for key in STEP])
        seen[step] += 1
        found[step, seen[step]] = line
    return found


def _changes(old, new):
    """Yield the name of each change, with both values. A change hides those that follow from it."""
    if ("error" in old) != ("error" in new):
        shown = ([x["error"], x["message"]] if "error" in x else x.get("rows", "ok") for x in (old, new))
        yield "now fails" if "error" in new else "now succeeds", *shown
        return
    keys = [key for key in old | new if old.get(key) != new.get(key)]
    for key in keys:
        a, b = old.get(key), new.get(key)
        if key == "error":
            yield "error code", [a, old["message"]], [b, new["message"]]
        elif key == "position" and "error" not in keys:
            yield key, [a, old["message"]], [b, new["message"]]
        elif key == "message" and not {"error", "position"} & set(keys):
            yield "message only", a, b
        elif key == "rows":
            is_reordered = type(a) is type(b) is list and sorted(a, key=str) == sorted(b, key=str)
            yield "row order" if is_reordered else key, a, b
        elif key not in ("message", "position") and not (key == "shapes" and "path" in keys):
            yield key, a, b


def compare(old_lines, new_lines):
    """Return lists of (line, old value, new value) by what changed."""
    old, new, groups = _by_step(old_lines), _by_step(new_lines), defaultdict(list)
    for step, line in (old | new).items():
        if step in old and step in new:
            for name, a, b in _changes(old[step], new[step]):
                groups[name].append((line, a, b))
        else:
            groups["only in one recording"].append((line, step in old, step in new))
    return dict(groups)


def _excerpts(old, new, width=240):
    """Return both values from shortly before their first difference."""
    a, b = (json.dumps(each, ensure_ascii=False) for each in (old, new))
    at = next((n for n, (x, y) in enumerate(zip(a, b, strict=False)) if x != y), min(len(a), len(b)))
    start = 0 if at < width // 2 else at - width // 3
    return ("..." * bool(start) + each[start : start + width] for each in (a, b))


def report(groups, n_examples):
    for name, found in sorted(groups.items()):
        print(f"== {name}: {len(found)}")
        for line, old, new in sorted(found, key=lambda each: len(each[0]["sql"]))[:n_examples]:
            print(f"[{line['interface']}, {line['section']}, {line['action']}]", line["sql"][:600], end=" ")
            print(line["parameters"] or "", "\n    old: {}\n    new: {}".format(*_excerpts(old, new)))
    print("; ".join(f"{name}: {len(found)}" for name, found in sorted(groups.items())) or "no differences")


def main(arguments=None):
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    commands = parser.add_subparsers(dest="command", required=True)
    recording, comparing = commands.add_parser("record"), commands.add_parser("compare")
    recording.add_argument("file")
    recording.add_argument("--interface", choices=RECORDERS, help="default: both")
    recording.add_argument("--scale", type=float, default=1.0, help="a factor for the size of the corpus")
    names = sorted({each.__name__[1:] for sections in SECTIONS.values() for each in sections})
    recording.add_argument("--section", action="append", choices=names, help="default: all")
    recording.add_argument("--replay", metavar="OLD", help="repeat the steps of this recording")
    comparing.add_argument("old")
    comparing.add_argument("new")
    comparing.add_argument("--examples", type=int, default=5, help="per kind of change, shortest first")
    comparing.add_argument("--only", action="append", metavar="CHANGE", help='such as "rows" or "now fails"')
    options = parser.parse_args(arguments)
    if options.command == "compare":
        groups = compare(read(options.old), read(options.new))
        groups = {name: found for name, found in groups.items() if name in (options.only or groups)}
        report(groups, options.examples)
        return int(bool(groups))
    interfaces = [options.interface] if options.interface else list(RECORDERS)
    if options.replay:
        replay(options.file, [line for line in read(options.replay) if line["interface"] in interfaces])
    else:
        record(options.file, interfaces, options.scale, options.section)
    return 0


if __name__ == "__main__":
    sys.exit(main())
