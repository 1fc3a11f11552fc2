"""What the store evaluates for a predicate selects the rows that ``frame.where`` selects."""

import datetime as dt
from collections import Counter
from random import Random

import pytest

from crescando.catalog.datatypes.temporal.zones import zone_of
from crescando.compute.functions import NAMES
from crescando.errors import ReadFailedError, StatementError
from crescando.expressions.parser import parse_expression
from crescando.spark import extract
from crescando.spark.predicates import doubts, resolution
from crescando.spark.predicates.conjuncts import conjuncts
from crescando.spark.predicates.resolution import resolve_predicate
from crescando.spark.predicates.sessions import RejectedError, RemoteSession, rejections, session_of
from crescando.spark.predicates.zones import definitions, is_utc
from tests.scale import full_only, scaled
from tests.spark.conftest import settings
from tests.spark.predicates import COLUMNS, ZONES, Generator
from tests.spark.tables import fresh


class Comparison:
    """A stored table, and a frame of the same rows that Spark filters without tasks."""

    def __init__(self, spark, store, at, generator):
        self.spark, name = spark, fresh("meanings")
        store.sql(f"CREATE TABLE {name} ({COLUMNS})")
        self.table = store.table(name)
        self.table.insert(generator.rows(150)).result()
        self.no_more = spark.sparkContext._gateway.new_array(spark._jvm.String, 0)
        read = extract(spark, name, n_parts=1, **at)._jdf
        with settings(spark, {"spark.sql.datetime.java8API.enabled": "true"}):
            self.frame = spark._jsparkSession.createDataFrame(read.toDF().collectAsList(), read.schema())

    def in_spark(self, written):
        try:
            with rejections():
                listed = self.frame.where(written).select("id", self.no_more).collectAsList().toString()
        except RejectedError:
            return None
        return sorted(int(each.strip("[] ")) for each in listed.split(",") if each != "[]")

    def in_store(self, written, session, zone):
        try:
            predicate = resolve_predicate(written, self.table.schema, session)
            predicate.check_zone(zone)
        except StatementError:
            return "refused", None
        try:
            rows = self.table.select("id", parse_expression(predicate.sql)).rows()
        except ReadFailedError:
            return "failed", None
        return "as written" if predicate.sql == written else "translated", sorted(key for (key,) in rows)


def compare(spark, store, at, zone, is_ansi, n_predicates):
    """Return the first predicate that selects wrong rows, if any, and how often each outcome has occurred."""
    generator = Generator(f"{zone} {is_ansi}", zone)
    comparison, wrong, outcomes = Comparison(spark, store, at, generator), [], Counter()
    with settings(spark, {"spark.sql.session.timeZone": zone, "spark.sql.ansi.enabled": str(is_ansi)}):
        for _ in range(n_predicates):
            written = generator.predicate()
            if (expected := comparison.in_spark(written)) is None:
                continue
            for session in (session_of(spark), None):
                outcome, rows = comparison.in_store(written, session, zone)
                outcomes[outcome] += session is not None
                if rows not in (None, expected):
                    wrong.append((written, outcome, session is not None, sorted({*rows} ^ {*expected})[:3]))
            if wrong:
                break
    return wrong, outcomes


@pytest.mark.parametrize(
    ("zone", "is_ansi"),
    scaled([("Europe/Berlin", True)], [(zone, is_ansi) for zone in ZONES for is_ansi in (True, False)]),
)
def test_generated_predicates_select_the_rows_of_spark_or_are_refused(spark, store, at, zone, is_ansi):
    wrong, outcomes = compare(spark, store, at, zone, is_ansi, scaled(60, 400))
    assert wrong == []
    assert min(outcomes["as written"], outcomes["translated"]) > 0
    assert outcomes["refused"] + outcomes["failed"] < 0.2 * outcomes.total()


def test_mixed_predicates_and_skipped_times_select_the_rows_of_spark(spark, store, at):
    zone = "America/New_York"
    comparison = Comparison(spark, store, at, Generator("mixed", zone))
    comparison.table.insert([{"id": -1, "wall": dt.datetime(2013, 3, 10, 2, 30), "s": "a-b"}]).result()
    read = extract(spark, comparison.table.name, n_parts=1, **at)._jdf
    comparison.frame = read.localCheckpoint()
    with settings(spark, {"spark.sql.session.timeZone": zone}):
        for written in [
            "wall >= TIMESTAMP'2013-03-10 03:00:00' AND id < 0",
            "TIMESTAMP'2013-03-10 03:00:00' > wall AND id < 0",
            "split_part(s, '-', 1) = 'a' AND wall BETWEEN '2013-03-10' AND '2013-03-11' AND id / 2 < 0",
            "md5(s) > '8' AND (ts >= '2013-03-01' OR i IS NULL)",
        ]:
            found = comparison.in_store(written, session_of(spark), zone)
            assert found == ("translated", comparison.in_spark(written)), written


@pytest.mark.parametrize(
    ("written", "n_parts"),
    [
        ("a AND b = 'x AND \\' AND y' and `c AND d` BETWEEN 1 AND 2", 3),
        ("CASE WHEN a AND b THEN c END AND NOT (d OR e)", 2),
        ("a AND b OR c", 1),
        ("a -- AND b", 1),
        ("end > 1 AND b", 1),
    ],
)
def test_a_predicate_is_divided_only_at_its_outermost_conjunction(written, n_parts):
    assert len(conjuncts(written)) == n_parts


@full_only
@pytest.mark.parametrize("bug", ["zone doubts", "semantics doubts", "zone rules"])
def test_the_comparison_finds_a_planted_bug(spark, store, at, monkeypatch, bug):
    if bug == "zone rules":
        later = lambda *zone: definitions(*zone)._replace(from_local=definitions(*zone).to_local)  # noqa: E731
        monkeypatch.setattr(resolution, "definitions", later)
    else:
        monkeypatch.setattr(doubts._Examiner, f"_in_{bug.split()[0]}", lambda *_: None)
    wrong, _ = compare(spark, store, at, "Europe/Berlin", True, 400)
    assert wrong


@pytest.mark.parametrize(
    "zone",
    scaled(
        ["America/Santiago"],
        [
            *ZONES,
            "America/Santiago",
            "America/Nuuk",
            "Asia/Jerusalem",
            "Africa/Cairo",
            "Africa/Casablanca",
            "PST",
        ],
    ),
)
def test_a_zone_has_the_rules_of_the_jvm(spark, zone):
    time, random = spark._jvm.java.time, Random(zone)
    java = spark._jvm.org.apache.spark.sql.catalyst.util.DateTimeUtils.getZoneId(zone).getRules()
    to_local, from_local = map(zone_of, definitions(spark._jvm, zone))
    for year in (1800, 1940, 1996, 2026, 2027, 2040, *random.sample(range(2041, 9998), 6)):
        start = int(dt.datetime(year, random.choice([1, 7]), 1, tzinfo=dt.UTC).timestamp())
        change = java.nextTransition(time.Instant.ofEpochSecond(start))
        middle = start if change is None else change.toEpochSecond()
        for instant in (middle + step for step in (-3601, -1, 0, 1799, 3599, 3600)):
            local = instant + java.getOffset(time.Instant.ofEpochSecond(instant)).getTotalSeconds()
            assert to_local.local(instant * 10**6) == local * 10**6
            wall = time.LocalDateTime.ofEpochSecond(local + 1800, 0, time.ZoneOffset.UTC)
            expected = wall.atZone(
                spark._jvm.org.apache.spark.sql.catalyst.util.DateTimeUtils.getZoneId(zone)
            )
            assert from_local.instant((local + 1800) * 10**6) == expected.toEpochSecond() * 10**6


def test_only_the_names_of_utc_count_as_utc():
    assert all(map(is_utc, ["UTC", "Etc/UTC", "GMT", "Z", "+00:00", "GMT+0"]))
    assert not any(map(is_utc, ["", "Europe/London", "+01:00", "UTC+00:30", "Etc/GMT+1", "unknown"]))


AGREEING = """
    abs acos acosh add_months ascii asin asinh atan atan2 atanh bit_length cardinality cbrt ceil contains cos
    cosh cot crc32 date_add date_diff degrees ends_with exp extract_day extract_doy extract_hour
    extract_minute extract_month extract_quarter extract_year floor json_array_length left length ln log10
    lower lpad ltrim make_date md5 octet_length power radians regexp_like repeat replace reverse right round
    rpad rtrim sign sin sinh split_part sqrt starts_with strpos substr tan tanh translate trim upper
    width_bucket
"""
"""These agree, at least for the arguments that `doubts` does not report."""


def test_every_function_with_a_namesake_in_spark_is_classified(spark):
    names = {row[0] for row in spark.sql("SHOW FUNCTIONS").collect()}
    shared = {function.operator for name, function in NAMES.items() if name in names}
    assert shared - doubts.DIFFERENT_FUNCTIONS <= set(AGREEING.split())


@pytest.fixture(scope="module")
def schema(store):
    name = fresh("cases")
    store.sql(f"CREATE TABLE {name} ({COLUMNS})")
    return store.table(name).schema


@pytest.mark.parametrize(
    "written",
    [
        "day = '2026-03-02' AND i % 2 = 0 AND s LIKE 'a%'",
        "ts >= '2026-03-02 00:00:00+01:00' AND ts > now() - INTERVAL 1 HOUR",
        "wall < '2026-03-02 10:00' AND year(day) = 2026 AND date_trunc('month', day) = '2026-03-01'",
        "random() < 0.5 AND price * 2 > 1.5 AND price / 100 > 0.5 AND n > 10",
        "strpos(s, 'a') = 1 AND `i` IN (1, 2) AND clock >= '09:30' AND code = 'ab'",
    ],
)
def test_a_predicate_without_doubts_needs_no_session(schema, written):
    predicate = resolve_predicate(written, schema, None)
    assert (predicate.sql, predicate.assumes_utc) == (written, False)


@full_only
def test_a_long_list_of_times_is_translated(spark, schema):
    days = ", ".join(f"DATE '{dt.date(2026, 1, 1) + dt.timedelta(days=n)}'" for n in range(600))
    with settings(spark, {"spark.sql.session.timeZone": "Europe/Berlin"}):
        assert (
            "'2025-12-31 23:00:00+00:00'"
            in resolve_predicate(f"ts IN ({days})", schema, session_of(spark)).sql
        )


@full_only
def test_a_view_refuses_another_spelling_like_its_table(spark, store, at):
    name, token = fresh("tokens"), "00000000-0000-0000-0000-00000000000a"
    store.sql(f"CREATE TABLE {name} (token uuid)")
    store.sql(f"INSERT INTO {name} VALUES ('{token}')")
    store.sql(f"CREATE VIEW {name}_view AS SELECT * FROM {name}")
    assert extract(spark, f"{name}_view", f"token = '{token}'", **at).count() == 1
    with pytest.raises(StatementError, match="as Spark shows"):
        extract(spark, f"{name}_view", f"token = '{token.upper()}'", **at)


@pytest.mark.parametrize("is_remote", [False, True])
def test_the_stores_syntax_works_unless_it_depends_on_the_zone(spark, schema, is_remote):
    session = RemoteSession(spark) if is_remote else session_of(spark)
    written, zoned = "strpos(\"s\", 'a') / 2 = 1", "dow(ts) = 1"
    assert resolve_predicate(zoned, schema, session).sql == zoned
    with settings(spark, {"spark.sql.session.timeZone": "Europe/Berlin"}):
        assert resolve_predicate(written, schema, session).sql == written
        with pytest.raises(StatementError, match=r"time zone, which is Europe/Berlin.*have an offset"):
            resolve_predicate(zoned, schema, session)


@pytest.mark.parametrize(
    ("written", "remedy"),
    [
        ("\"s\" <> 'a'", "a column in backticks"),
        ("clock = '09:30'", "as Spark shows"),
        ("hash(s) = 1", r"uses hash\(s\).*filter the frame"),
        ("to_date(tss) <=> '2026-03-02'", "Spark reports .*tss"),
        ("round(d, 2) = 2.68", "cannot evaluate as Spark does"),
    ],
)
def test_a_refusal_names_its_remedy(spark, schema, written, remedy):
    with pytest.raises(StatementError, match=remedy):
        resolve_predicate(written, schema, session_of(spark))
