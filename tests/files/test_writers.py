"""Tables that other programs write load with their values, or are refused with the cause.

Spark's files are in ``tests/spark/test_files.py``.
"""

import datetime as dt
import json
import sqlite3
import subprocess
from contextlib import closing

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import crescando
from benchmarks.peers.databases import postgres_server
from benchmarks.peers.processes import free_ports
from crescando.errors import FileError, StatementError
from crescando.files import logical_types
from crescando.tools.cli.interpreter import Interpreter
from tests.files.samples import (
    KINDS,
    N_ROWS,
    NESTED,
    SEEDS,
    Document,
    arrow_table,
    count,
    differences,
    expected,
    mapped,
    values,
)
from tests.system import find_program, require

each_seed = pytest.mark.parametrize("seed", SEEDS)

IN_TEXT = ["bool", "int8", "int64", "finite", "money", "words", "date", "timestamp", "instant"]
"""The types whose values CSV and JSON determine."""


def check_file(store, path, columns):
    """Load a file without options. Only nanoseconds may cause a warning, and they must."""
    warnings = crescando.load_file(store, path, "t").warnings
    assert differences(store, "t", columns) == {}
    truncated = [name for name in columns if name.endswith("_ns")]
    assert set(warnings) == {f"column {x!r}: nanoseconds were truncated to microseconds" for x in truncated}
    count("loaded", len(columns))


def check_refusal(store, path, cause):
    with pytest.raises(FileError, match=cause):
        crescando.load_file(store, path, "t")
    assert not store.tables()
    count("refused")


def all_except(*parts):
    return [name for name in KINDS if not any(part in name for part in parts)]


def documents(name, seed):
    return mapped(lambda each: Document(json.loads(each)), values(name, seed))


def write_ipc(table, path):
    with pa.ipc.new_file(path, table.schema) as writer:
        writer.write(table)


# DuckDB

DUCKDB_TYPES = {
    "json::JSON": lambda seed: values("json", seed),
    "json::JSON::VARIANT": lambda seed: documents("json", seed),
    "records::JSON::VARIANT": lambda seed: documents("records", seed),
    "[json::JSON]": lambda seed: [[x and json.loads(x)] for x in values("json", seed)],
    "[uuid]": lambda seed: [[each] for each in values("uuid", seed)],
    "[int64, 1]::BIGINT[2]": lambda seed: [[each, 1] for each in values("int64", seed)],
    "(int8 > 0)::TEXT::ENUM('true', 'false')": lambda x: mapped(
        lambda n: str(n > 0).lower(), values("int8", x)
    ),
    "integer38::HUGEINT::BIGNUM::TEXT": lambda seed: mapped(str, values("integer38", seed)),
}
IN_VARIANTS = (
    "bool int8 int64 float32 float64 money decimal18 decimal38 bytes uuid date time timestamp instant"
)


def write_duckdb(source, query, path):
    with duckdb.connect() as database:
        database.execute("SET TimeZone = 'UTC'; SET threads = 1")
        database.register("source", source)
        if path.suffix == ".arrow":
            database.execute(f"SET arrow_lossless_conversion = {path.stem == 'lossless'}")
            write_ipc(database.sql(query).to_arrow_table(), path)
        else:
            database.execute(f"COPY ({query}) TO '{path}'")


@each_seed
@pytest.mark.parametrize("name", ["t.parquet", "t.arrow", "lossless.arrow"])
def test_duckdb(store, tmp_path, name, seed):
    names = all_except("duration")  # DuckDB reads a duration as an interval.
    derived = {sql: make(seed) for sql, make in DUCKDB_TYPES.items()}
    for each in IN_VARIANTS.split():
        derived[f"{each}::VARIANT"] = mapped(Document, values(each, seed))
        derived[f"[{each}::VARIANT, 'x'::VARIANT]::VARIANT"] = [[x, "x"] for x in values(each, seed)]
    if name == "t.arrow":
        del derived["[json::JSON]"], derived["[uuid]"]  # These become lists of strings.
    if name == "lossless.arrow":
        derived["integer38::HUGEINT"] = values("integer38", seed)
        derived["uint64::UHUGEINT * 10000000000000000000"] = mapped((10**19).__mul__, values("uint64", seed))
    query = "SELECT *, " + ", ".join(f'{sql} AS "{sql}"' for sql in derived) + " FROM source"
    write_duckdb(arrow_table(names, seed), query, tmp_path / name)
    check_file(store, tmp_path / name, {each: expected(each, seed) for each in names} | derived)


@each_seed
@pytest.mark.parametrize("name", ["t.csv", "t.json"])
def test_duckdb_text(store, tmp_path, name, seed):
    write_duckdb(arrow_table(IN_TEXT, seed), "FROM source", tmp_path / name)
    check_file(store, tmp_path / name, {each: expected(each, seed) for each in IN_TEXT})


@pytest.mark.parametrize(
    ("name", "value", "cause"),
    [
        ("t.parquet", "'infinity'::TIMESTAMP", "row 1, column 'v'.*infinite"),
        ("t.parquet", "'infinity'::TIMESTAMP_NS", "row 1, column 'v'.*infinite"),
        ("t.parquet", "['-infinity'::DATE]", "row 1, column 'v'.*infinite"),
        ("t.parquet", "'10000-01-01'::DATE", "row 1, column 'v'.*9999"),
        ("t.arrow", "'infinity'::TIMESTAMP", "row 1, column 'v'.*9999"),
        ("t.arrow", "['infinity'::TIMESTAMP]", "row 1, column 'v'.*infinite"),
        ("t.arrow", "union_value(a := 1)", "column 'v'.*union"),
        ("t.arrow", "1::BIGNUM", "column 'v'.*'bignum'.*--type"),
        ("lossless.arrow", "'101'::BIT", "column 'v'.*'bit'.*--type"),
        ("lossless.arrow", "'10:00:00+02'::TIMETZ", "column 'v'.*'time_tz'.*--type"),
    ],
)
def test_duckdb_refused(store, tmp_path, name, value, cause):
    write_duckdb(pa.table({"id": [0]}), f"SELECT id, {value} AS v FROM source", tmp_path / name)
    check_refusal(store, tmp_path / name, cause)


# pandas and Polars

_NULLABLE = {pa.bool_(): pd.BooleanDtype()} | {
    pa.type_for_alias(f"{sign}Int{bits}".lower()): pd.api.types.pandas_dtype(f"{sign}Int{bits}")
    for sign in ("", "U")
    for bits in (8, 16, 32, 64)
}


def pandas_frame(names, seed):
    return arrow_table(names, seed).to_pandas(types_mapper=_NULLABLE.get)


@each_seed
@pytest.mark.parametrize("format", ["parquet", "feather"])
def test_pandas(store, tmp_path, format, seed):
    # pandas takes NaN for NULL, and its times of day are Python's.
    names = all_except("_of_", "deep", "interval", "nan", "time_ns", "uuid")
    frame, columns = pandas_frame(names, seed), {each: expected(each, seed) for each in names}
    for each in (name for name in NESTED if not name.startswith("map")):
        frame[each] = columns[each] = values(each, seed)
    counts = values("count", seed)
    for frequency in "Y", "Q-MAR", "M", "W", "h", "ns":
        periods = mapped(lambda n: pd.Period(ordinal=n % 200, freq=frequency), counts)  # noqa: B023
        frame[f"{frequency}period"] = pd.array(periods, f"period[{frequency}]")
        columns[f"{frequency}period"] = mapped(str, periods)
    frame["days"], columns["days"] = pd.array(values("date", seed), "period[D]"), values("date", seed)
    frame["range"] = pd.arrays.IntervalArray(mapped(lambda n: pd.Interval(n, n + 0.5, "left"), counts))
    columns["range"] = mapped(lambda n: {"left": n, "right": n + 0.5, "closed": "left"}, counts)
    frame["category"], columns["category"] = frame["string"].astype("category"), columns["string"]
    frame["zoned"] = frame["recent"].dt.tz_localize("UTC").dt.tz_convert("Asia/Kolkata")
    columns["zoned"] = mapped(lambda each: each.replace(tzinfo=dt.UTC), columns["recent"])
    frame["half"], columns["half"] = (frame["count"] % 99).astype("float16"), mapped((99).__rmod__, counts)
    getattr(frame, f"to_{format}")(tmp_path / f"t.{format}")
    check_file(store, tmp_path / f"t.{format}", columns)


@each_seed
@pytest.mark.parametrize("name", ["t.csv", "t.jsonl"])
def test_pandas_text(store, tmp_path, name, seed):
    # pandas rounds the floats of JSON, and writes its dates as timestamps.
    names = [*IN_TEXT[:3], "words", "recent", *(["finite", "money", "date"] if name == "t.csv" else [])]
    frame = pandas_frame(names, seed)
    if name == "t.csv":
        frame.to_csv(tmp_path / name, index=False)
    else:
        frame.to_json(tmp_path / name, orient="records", lines=True, date_format="iso", date_unit="us")
    check_file(store, tmp_path / name, {each: expected(each, seed) for each in names})


@each_seed
@pytest.mark.parametrize("format", ["parquet", "ipc", "ipc_stream", "csv", "ndjson"])
def test_polars(store, tmp_path, format, seed):
    is_text = format in ("csv", "ndjson")
    names = IN_TEXT if is_text else all_except("interval", "map_of", "deep", "uuid")
    names = [each for each in names if (format, each) != ("ndjson", "money")]  # It would be a string.
    frame, columns = pl.from_arrow(arrow_table(names, seed)), {x: expected(x, seed) for x in names}
    if not is_text:
        labels = pl.Enum(frame["string"].drop_nulls().unique(maintain_order=True))
        frame = frame.with_columns(
            category=pl.col("string").cast(pl.Categorical),
            enum=pl.col("string").cast(labels),
            array=pl.concat_arr("int64", "int64"),
            null=None,
        )
        columns |= dict.fromkeys(("category", "enum"), columns["string"])
        columns |= {"array": [[each, each] for each in columns["int64"]], "null": [None] * N_ROWS}
    path = tmp_path / f"t.{'arrow' if 'ipc' in format else format}"
    getattr(frame, f"write_{format}")(path)
    check_file(store, path, columns)


@pytest.mark.parametrize("format", ["parquet", "ipc"])
@pytest.mark.parametrize("kind", [pl.Int128, pl.UInt128])
def test_polars_refused(store, tmp_path, format, kind):
    getattr(pl.DataFrame({"v": pl.Series([1], dtype=kind)}), f"write_{format}")(tmp_path / "t")
    check_refusal(store, tmp_path / "t", "cast Int128")


# SQLite

SQLITE_TYPES = {
    "int64": [
        "INTEGER",
        "INT",
        "TINYINT",
        "INT8",
        "UNSIGNED BIG INT",
        "NUMERIC",
        "DECIMAL(5)",
        "REAL",
        "TEXT",
        "",
    ],
    "float64": ["REAL", "FLOAT", "DOUBLE PRECISION", "NUMERIC", "DATETIME", "BLOB", ""],
    "finite": ["INTEGER", "NUMERIC", "DECIMAL(10,2)", "NUMBER", "BOOLEAN"],
    "money": ["NUMERIC(9,2)", "NUMERIC(4,1)", "DECIMAL", "MONEY", "NUMERIC(65,30)"],
    "string": ["TEXT", "VARCHAR(2)", "NATIVE CHARACTER(70)", "CLOB", "BLOB", ""],
    "words": ["INTEGER", "REAL", "DATE", "TIMESTAMP", "TIME", "BOOLEAN"],
    "bytes": ["BLOB", "TEXT", "INTEGER", "UUID", ""],
    "json": ["TEXT"],
    "records": ["JSON"],
    "bool": ["BOOLEAN"],
    "date": ["DATE"],
    "time": ["TIME"],
    "timestamp": ["DATETIME", "DATE"],
    "instant": ["DATETIME", "TIMESTAMP"],
}
_AS_STRINGS = ("date", "time", "timestamp", "instant")


def sqlite_dump(path, program):
    if program == "shell":
        require("sqlite3")
        return subprocess.check_output(
            [find_program("sqlite3"), "-init", "/dev/null", path, ".dump"], timeout=50
        )
    with closing(sqlite3.connect(path)) as database:
        return "\n".join(database.iterdump()).encode()


def run_dump(store, tmp_path, dump):
    (tmp_path / "dump.sql").write_bytes(dump)
    Interpreter(store).run_file(str(tmp_path / "dump.sql"))


def load_sqlite(store, tmp_path, program, seed):
    """Load a dump, and return the values that SQLite has."""
    types = {f"{name} {each}": (name, each) for name, declared in SQLITE_TYPES.items() for each in declared}
    sources = {
        column: mapped(str if name in (*_AS_STRINGS, "money") else lambda x: x, values(name, seed))
        for column, (name, _) in types.items()
    }
    for column in (each for each in sources if each.startswith("words")):
        sources[column] = mapped("w".__add__, sources[column])  # SQLite would convert a numeral.
    definitions = ", ".join(f'"{column}" {declared}' for column, (_, declared) in types.items())
    with closing(sqlite3.connect(tmp_path / "source.db")) as database, database:
        database.execute(f"CREATE TABLE t (id INTEGER PRIMARY KEY, {definitions})")
        rows = zip(range(N_ROWS), *sources.values(), strict=True)
        database.executemany(f"INSERT INTO t VALUES (?{', ?' * len(types)})", rows)
        _, *stored = zip(*database.execute("SELECT * FROM t ORDER BY id"), strict=True)
    run_dump(store, tmp_path, sqlite_dump(tmp_path / "source.db", program))
    return {
        column: values(name, seed) if name in (*_AS_STRINGS, "bool") else list(own)
        for (column, (name, _)), own in zip(types.items(), stored, strict=True)
    }


@each_seed
@pytest.mark.parametrize("program", ["shell", "iterdump"])
def test_sqlite(store, tmp_path, program, seed):
    columns = load_sqlite(store, tmp_path, program, seed)
    assert differences(store, "t", columns) == {}
    count("loaded", len(columns))


@pytest.mark.parametrize("program", ["shell", "iterdump"])
@pytest.mark.parametrize(
    ("declared", "first", "second"),
    [
        ("INTEGER", "1", "''"),
        ("", "1", "'1'"),
        ("TEXT", "'a'", "x'00'"),
        ("NUMERIC", "9007199254740993", "9e999"),
    ],
)
def test_sqlite_refused(store, tmp_path, program, declared, first, second):
    with closing(sqlite3.connect(tmp_path / "source.db")) as database:
        database.executescript(
            f"CREATE TABLE a (n INT); INSERT INTO a VALUES (1);"
            f"CREATE TABLE t (v {declared}); INSERT INTO t VALUES ({first}), ({second});"
        )
    line = 7 if program == "shell" else 6
    with pytest.raises(StatementError, match=f"line {line}: no type holds both .* column v of table t"):
        run_dump(store, tmp_path, sqlite_dump(tmp_path / "source.db", program))
    assert not store.tables()
    count("refused")


# PostgreSQL

POSTGRES_TYPES = {
    "bool": "boolean",
    "int16": "smallint",
    "int32": "integer",
    "int64": "bigint",
    "uint64": "numeric",
    "float32": "real",
    "float64": "float8",
    "nan": "float8",
    "finite": "numeric",
    "money": "numeric(9,2)",
    "decimal18": "numeric",
    "decimal38": "numeric(38,10)",
    "integer38": "numeric(78,0)",
    "string": "text",
    "words": "varchar(40)",
    "bytes": "bytea",
    "uuid": "uuid",
    "json": "json",
    "date": "date",
    "time": "time",
    "timestamp": "timestamp",
    "instant": "timestamptz",
    "duration": "interval",
    "interval": "interval",
    "records": "jsonb",
}
POSTGRES_TYPES |= {f"list_of_{x}": f"{y}[]" for x, y in POSTGRES_TYPES.items() if f"list_of_{x}" in KINDS}


@pytest.fixture(scope="module")
def postgres():
    require("postgres")
    import psycopg

    settings = {**postgres_server.SETTINGS, "shared_buffers": "16MB", "max_wal_size": "64MB"}
    with (
        closing(postgres_server.PostgresServer(1 << 27, port=free_ports(1)[0], settings=settings)) as server,
        psycopg.connect(server.conninfo, autocommit=True, client_encoding="UTF8") as connection,
    ):
        program = [postgres_server.program_folder() / "pg_dump", "--encoding=UTF8", server.conninfo]
        yield connection, lambda *options: subprocess.check_output([*program, *options], timeout=50)


def for_postgres(value):
    if isinstance(value, list):
        return list(map(for_postgres, value))
    if isinstance(value, crescando.Interval):
        return "{} months {} days {} microseconds".format(*value.parts)
    return repr(float(value)) if isinstance(value, float) else value


@each_seed
@pytest.mark.parametrize("options", [[], ["--inserts"]], ids=["copy", "inserts"])
def test_pg_dump(store, tmp_path, postgres, options, seed, capsys):
    connection, dump = postgres
    definitions = ", ".join(f'"{name}" {kind}' for name, kind in POSTGRES_TYPES.items())
    connection.execute(f"DROP TABLE IF EXISTS t; CREATE TABLE t (id int, {definitions})")
    columns = {name: values(name, seed) for name in POSTGRES_TYPES}
    with connection.cursor().copy("COPY t FROM STDIN") as copy:
        for row in zip(range(N_ROWS), *columns.values(), strict=True):
            copy.write_row(for_postgres(list(row)))
    run_dump(store, tmp_path, dump(*options))
    assert differences(store, "t", columns | {"records": documents("records", seed)}) == {}
    assert not capsys.readouterr().err
    count("loaded", len(columns))


@pytest.mark.parametrize(
    ("value", "cause"),
    [
        ("'infinity'::timestamp", "infinit"),
        ("'0044-03-15 BC'::date", "BC|9999"),
        ("'Infinity'::numeric", "nfinit"),
        ("'NaN'::numeric(9,2)", "NaN"),
        ("(10::numeric ^ 60)::numeric(78,0)", "overflow|range|fit"),
        ("'{{1},{2}}'::int[]", "dimension"),
        ("'10:00+02'::timetz", "time"),
        ("'1.5'::money", "money"),
        ("'101'::bit(3)", "bit"),
        ("'[1,2)'::int4range", "int4range"),
        ("'(1,2)'::point", "point"),
    ],
)
def test_pg_dump_refused(store, tmp_path, postgres, value, cause):
    connection, dump = postgres
    connection.execute(f"DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT {value} AS v")
    with pytest.raises(StatementError, match=rf"(?i)line \d+: .*(?:{cause})"):
        run_dump(store, tmp_path, dump())
    assert not (store.tables() and store.table("t").count())
    count("refused")


# The checker


def test_planted_narrow_float_is_found(store, tmp_path, monkeypatch):
    def narrow(declared, affinity):
        return {crescando.DataType.FLOAT32: lambda value: True} if declared == "NUMERIC(9,2)" else {}

    monkeypatch.setattr("crescando.tools.cli.sqlite_types._suggested_types", narrow)
    found = differences(store, "t", load_sqlite(store, tmp_path, "iterdump", 0))
    assert isinstance(found["money NUMERIC(9,2)"][1], float)
    assert "int64 INTEGER" not in found


def test_planted_loss_of_months_is_found(store, tmp_path, monkeypatch):
    original = logical_types._intervals
    monkeypatch.setattr(
        "crescando.files.logical_types._intervals",
        lambda source, months, days, nanoseconds: original(source, 0, 30 * months + days, nanoseconds),
    )
    names = ["int64", "interval", "map_of_interval"]
    write_duckdb(arrow_table(names, 0), "FROM source", tmp_path / "t.parquet")
    crescando.load_file(store, tmp_path / "t.parquet", "t")
    assert differences(store, "t", {x: expected(x, 0) for x in names}).keys() == {*names[1:]}
