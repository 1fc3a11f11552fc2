"""Time zones, intervals and precisions, without the server."""

import pickle
from datetime import UTC, date, datetime, time, timedelta
from importlib.resources import files
from random import Random
from zoneinfo import ZoneInfo

import numpy as np
import pytest

import crescando
from crescando import DataType
from crescando.catalog.datatypes import intervals
from crescando.catalog.datatypes.datetimes import EPOCH, TIMESTAMP_MAX, TIMESTAMP_MIN
from crescando.catalog.datatypes.intervals import Interval
from crescando.catalog.datatypes.temporal import patterns, zone_names
from crescando.catalog.datatypes.temporal.from_char import from_char
from crescando.catalog.datatypes.temporal.units import DAY, HOUR
from crescando.compute.expressions.local_times import offsets
from crescando.compute.functions import FUNCTIONS
from crescando.compute.functions.vectors import from_results, on_columns
from crescando.compute.statement.functions import Cause, result_type
from crescando.errors import PostgresError
from crescando.sql.bound import parsed_from
from crescando.sql.postgres import zones
from crescando.sql.postgres.translator import PostgresTranslator
from crescando.sql.printer import printed
from tests.composition.durability.sample import write_crashed
from tests.scale import scaled

NEW_YORK = "America/New_York"


def test_zones_agree_with_zoneinfo():
    random, names = Random(0), files("tzdata").joinpath("zones").read_text().split()
    for name in (
        "Europe/Dublin",
        "America/Nuuk",
        "Pacific/Apia",
        *random.sample(names, scaled(10, len(names))),
    ):
        with files("tzdata").joinpath("zoneinfo", name).open("rb") as file:
            theirs, ours = ZoneInfo.from_file(file), zones.of_setting(name)
        instants = [at + n for at in ours.changes(-60_000 * DAY, 30_000 * DAY).instants for n in (-1, 0)]
        instants += [random.randrange(-60_000 * DAY, 90_000 * DAY) for _ in range(20)]
        local = [(EPOCH + timedelta(microseconds=at)).astimezone(theirs) for at in instants]
        expected = [(each.tzname(), each.utcoffset() // timedelta.resolution) for each in local]
        assert [ours.period(at)[:2] for at in instants] == expected, name
        for n in (10, None):
            assert (offsets(ours, np.array(instants[:n])) == [x for _, x in expected[:n]]).all(), name


def _argument(random, kind, is_extreme):
    if kind is DataType.STRING:
        words = [
            *patterns.DIGITS,
            *patterns.WORDS,
            "TZH",
            "jan",
            "t",
            "J",
            "P",
            "days",
            *"0123456789-+:./, é",
        ]
        fixed = ["day", "hour", "month", "decade", "julian", "UTC-3", *[zones.definition(NEW_YORK)] * 4]
        return random.choice([*fixed, *["".join(random.choices(words, k=random.randrange(8)))] * 6])
    if kind.is_packed:
        limits = (1 << 31, 1 << 31, 1 << 63) if is_extreme else (14, 40, 2 * DAY)
        return intervals.pack([random.choice((0, 0, -x, random.randrange(x))) for x in limits])
    if kind.is_timestamp:
        near_change = random.choice((19_792, 20_030)) * DAY + random.randrange(-60, 20) * HOUR // 2
        return random.choice((TIMESTAMP_MIN, TIMESTAMP_MAX)) if is_extreme else near_change
    if kind.is_float:
        return random.choice((np.nan, np.inf, 1e308, 0.0)) if is_extreme else random.uniform(-9, 9)
    bounds = kind.descriptor.bounds or (np.iinfo(kind.value).min, np.iinfo(kind.value).max)
    return random.choice(bounds) if is_extreme else random.randrange(32)


def _is_of_times(function):
    module = getattr(function.scalar, "func", function.scalar).__module__ if function.overloads else ""
    has_arrays = any(x.descriptor.element for x in (*function.argument_types, function.signatures[0].result))
    return module.endswith((".intervals", ".timestamps", ".time_fields")) and not has_arrays


@pytest.mark.parametrize(
    "name", [name for name, each in FUNCTIONS.items() if each.signatures and _is_of_times(each)]
)
def test_functions_never_raise_and_their_vectors_agree(name):
    random, function = Random(0), FUNCTIONS[name]
    types = function.argument_types
    scalar, kind = function.on_values(types), result_type(name, types)
    for _ in range(scaled(20, 300)):
        columns = [
            [_argument(random, x, rate > random.random()) for _ in range(8)]
            for x in types
            for rate in random.choices((0, 0, 0.3))
        ]
        columns = [x[:1] * 8 if type(x[0]) is str and function.vector else x for x in columns]
        expected = list(map(scalar, *columns))
        found = on_columns(function, list(map(from_results, columns, types)), kind).broadcast(8)
        values = found.dictionary.decode(found.data) if kind.is_textual else found.data.tolist()
        for n, each in enumerate(expected):
            failure = found.error is not None and found.error[n]
            assert each is None or each == (Cause(failure) if failure else values[n]), [x[n] for x in columns]


def test_python_values_keep_their_parts():
    with crescando.open() as store:
        store.sql("CREATE TABLE t (i interval, t time)")
        [row] = store.sql("SELECT interval '1 mon 36 hours', time '24:00'").rows()
        assert row == (timedelta(days=31, hours=12), time.max)
        assert row[0].parts == Interval.of(months=1, microseconds=36 * HOUR).parts
        store.table("t").insert([pickle.loads(pickle.dumps(row))]).result()
        store.sql("INSERT INTO t VALUES ($1, $2)", row)
        assert store.sql("SELECT i::text, t::text FROM t").rows() == [("1 mon 36:00:00", "24:00:00")] * 2


def test_the_table_api_rounds_to_the_precision():
    row = datetime(2024, 1, 1, 0, 0, 0, 600_000), time(0, 0, 0, 600_000), timedelta(seconds=0.6)
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, a timestamp(0), b time(0), c interval(0))")
        table = store.table("t")
        for rows in ([(1, *row)], [(2, *row)], [(3, *row), (4, None, None, None)]):
            table.insert(rows).result()
        table.update("id = 4", dict(zip("abc", row, strict=True))).result()
        expected = datetime(2024, 1, 1, 0, 0, 1), time(0, 0, 1), timedelta(seconds=1)
        assert store.sql("SELECT a, b, c FROM t").rows() == [expected] * 4


def test_an_embedded_session_has_its_own_zone_and_transaction_time():
    query, instant = "SELECT $1::date", [datetime(2024, 7, 2, tzinfo=UTC)]
    with crescando.open() as store, store.subsession() as other:
        store.sql(f"SET TIME ZONE '{NEW_YORK}'")
        assert other.sql(query, instant).rows() == [(date(2024, 7, 2),)]
        assert store.sql_nowait(query, instant).result().rows() == [(date(2024, 7, 1),)]
        store.sql("BEGIN")
        store.sql("SET LOCAL timezone TO -5.5")
        [(start, offset)] = store.sql("SELECT now(), to_char(now(), 'OF')").rows()
        assert (store.sql_nowait("SELECT now()").result().rows(), offset) == ([(start,)], "-05:30")
        store.sql("COMMIT")
        assert store.sql("SELECT now() > $1, $2::timestamptz", [start, "2024-07-01 20:00"]).rows() == [
            (True, *instant)
        ]
        with pytest.raises(PostgresError, match="Mars"):
            store.sql("SET timezone = 'Mars'")
        store.sql("RESET timezone")
        assert store.sql(query, instant).rows() == [(date(2024, 7, 2),)]


def test_replay_and_views_need_no_zone_database(tmp_path, monkeypatch):
    def fill(store):
        with store.subsession() as session:
            session.sql("CREATE TABLE t (at timestamptz)")
            session.sql(f"SET TIME ZONE '{NEW_YORK}'")
            session.sql("INSERT INTO t VALUES ('2024-03-09 12:00')")
            session.sql("UPDATE t SET at = at + interval '1 day'")
            session.sql(f"CREATE VIEW v AS SELECT (at AT TIME ZONE '{NEW_YORK}')::text FROM t")

    write_crashed(tmp_path / "db", fill)
    monkeypatch.delattr(zone_names, "_read")
    with crescando.open(tmp_path / "db") as store:
        assert store.sql("SELECT * FROM v").rows() == [("2024-03-10 12:00:00",)]


@pytest.mark.parametrize(
    "expression",
    [
        "a > now() - interval '1 mon 1 day'",
        "a - now() > '1 hour'",
        "extract(epoch FROM a - now())",
        "a + n * interval '1 s'",
    ],
)
def test_evident_intervals_are_computed_as_integers(expression):
    source = PostgresTranslator().translate(f"SELECT {expression} FROM (SELECT now(), 1) t (a, n)", {}).source
    bound = printed(parsed_from(source).tree)
    assert "micros" in bound
    assert "interval" not in bound
    assert "elapsed" not in bound


def test_a_computed_bound_becomes_a_parameter():
    with crescando.open() as store:
        store.sql(f"SET TIME ZONE '{NEW_YORK}'")
        store.sql("CREATE TABLE t (at timestamptz)")
        for bound in ("now() - interval '1 day'", "current_date", "date '2024-01-01'"):
            assert "chosen range: at > ?" in str(
                store.sql(f"EXPLAIN DELETE FROM t WHERE at > {bound}").rows()
            )
        for n in (1, 2, 3):
            store.sql("INSERT INTO t VALUES (now() - interval '1 hour')")
            assert len(store.sql("SELECT * FROM t WHERE at <= now() - interval '1 hour'")) == n
        query = "SELECT * FROM t WHERE at > $1::date + 1"
        assert [len(store.sql(query, [x])) for x in ("2000-01-01", "9000-01-01", None)] == [3, 0, 0]
        with pytest.raises(crescando.errors.ReadFailedError):
            store.sql(query, ["9999-12-31"])


@pytest.mark.parametrize("day", ["0000-01-01", "0001-01-01", "0069-12-31", "2024-02-29", "2024-00-00"])
def test_standard_patterns_are_read_like_their_other_spellings(day):
    for clock, pattern in (("", ""), (" 23:59:07", " HH24:MI:SS"), (" 00:00:00.000120", " HH24:MI:SS.US")):
        assert from_char(day + clock, "YYYY-MM-DD" + pattern) == from_char(
            day + clock, "yyyy-MM-DD" + pattern
        )
