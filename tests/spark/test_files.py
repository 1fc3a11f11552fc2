"""Files that Spark writes load with its values, or are refused with the cause; see ``tests/files``."""

import datetime as dt

import pyarrow.parquet as pq
import pytest

import crescando
from crescando import Interval
from tests.files.samples import MICROSECOND, NESTED, Document, arrow_table, expected, mapped, values
from tests.files.test_writers import IN_TEXT, check_file, check_refusal, documents, each_seed

PLAIN = (
    "bool int8 int16 int32 int64 float32 float64 nan money decimal18 decimal38 integer38 string bytes date"
)
NAMES = [*PLAIN.split(), "timestamp", "instant", "count", "json", "records", "deep", *NESTED]


@pytest.fixture
def target():
    with crescando.open(timeout_s=120) as store:
        yield store


def frame(spark, tmp_path, names, seed):
    pq.write_table(arrow_table(names, seed), tmp_path / "source.parquet")
    return spark.read.parquet(str(tmp_path / "source.parquet"))


def derived_columns(seed):
    counts = values("count", seed)
    months = mapped(lambda n: Interval.of(n, 0, 0), counts)
    spans = mapped(lambda n: dt.timedelta(hours=n) + MICROSECOND, counts)
    span = "make_dt_interval(0, count, 0, 0.000001)"
    columns = {
        "make_ym_interval(0, count)": months,
        "CAST(count AS INTERVAL YEAR)": mapped(lambda n: Interval.of(12 * n, 0, 0), counts),
        "array(make_ym_interval(0, count))": [[each] for each in months],
        span: spans,
        f"map('k', struct({span} AS a))": [{"k": {"a": each}} for each in spans],
        "parse_json(json)": documents("json", seed),
        "parse_json(records)": documents("records", seed),
        "array(parse_json(records))": [[each and each.value] for each in documents("records", seed)],
    }
    for name in [*PLAIN.split(), "timestamp", "instant"]:
        columns[f"CAST({name} AS VARIANT)"] = mapped(Document, values(name, seed))
        columns[f"array(CAST({name} AS VARIANT))"] = [[each] for each in values(name, seed)]
    return columns


@each_seed
def test_parquet(spark, target, tmp_path, seed):
    derived = derived_columns(seed)
    written = frame(spark, tmp_path, NAMES, seed).selectExpr("*", *(f"{x} AS `{x}`" for x in derived))
    written.write.parquet(str(tmp_path / "out"))
    check_file(target, tmp_path / "out", {each: expected(each, seed) for each in NAMES} | derived)


@each_seed
@pytest.mark.parametrize("format", ["csv", "json"])
def test_text(spark, target, tmp_path, format, seed):
    # By default, Spark writes only milliseconds, and escapes quotes in CSV with a backslash.
    moment = "yyyy-MM-dd'T'HH:mm:ss.SSSSSS"
    options = {"header": True, "escape": '"', "timestampNTZFormat": moment, "timestampFormat": f"{moment}XXX"}
    frame(spark, tmp_path, IN_TEXT, seed).write.save(str(tmp_path / "out"), format, **options)
    check_file(target, tmp_path / "out", {each: expected(each, seed) for each in IN_TEXT})


def test_backslash_escapes_in_csv_are_refused(spark, target, tmp_path):
    spark.sql("""SELECT 1 AS id, 'say "x"' AS v""").write.csv(str(tmp_path / "out"), header=True)
    check_refusal(target, tmp_path / "out", "line 2, column 'v'.*backslash")


@pytest.mark.parametrize("value", ["DATE'1000-01-01'", "array(TIMESTAMP'1000-01-01')"])
def test_legacy_calendar_is_refused(spark, target, tmp_path, value):
    session = spark.newSession()
    for each in "datetime", "int96":
        session.conf.set(f"spark.sql.parquet.{each}RebaseModeInWrite", "LEGACY")
    session.sql(f"SELECT DATE'2024-01-01' AS d, {value} AS v").write.parquet(str(tmp_path / "out"))
    check_refusal(target, tmp_path / "out", "row 1, column 'v'.*legacy calendar.*CORRECTED")
