"""Each guess is reported with its column and the option that settles it."""

import tracemalloc
from datetime import UTC, date, datetime

import pyarrow as pa
import pytest

import crescando
from tests.files.test_forms import column
from tests.scale import quick_cover


def values(files):
    return [row[1] for row in files.rows()]


@quick_cover
@pytest.mark.parametrize(
    ("fields", "numbers", "mark", "hint"),
    [
        (['"1,2"', '"3,10"', '"3,1"', "5"], [1.2, 3.1, 3.1, 5.0], ",", "list"),
        (['"101,102"', '"103,104,105"', "7"], [101102, 103104105, 7], ".", "list"),
    ],
)
@pytest.mark.parametrize("delimiter", ",\t")
def test_possible_lists(files, small_blocks, fields, numbers, mark, hint, delimiter):
    content = column(*(x if delimiter == "," else x.strip('"') for x in fields), delimiter=delimiter)
    (warning,) = files.load(content).warnings
    assert all(part in warning for part in ("column 'v'", hint, "--type v=string", f"--decimal {mark!r}"))
    assert values(files) == numbers
    files.store.drop_table("t")
    assert not files.load(content, decimal=mark).warnings
    files.store.drop_table("t")
    assert not files.load(content, types={"v": "string"}).warnings
    assert values(files) == [field.strip('"') for field in fields]


@pytest.mark.parametrize("fields", [["1.10", "1.1", "2.0"], ["1.9"] * 40 + ["1.10"]])
def test_possible_versions_stay_strings(files, small_blocks, fields):
    (warning,) = files.load(column(*fields)).warnings
    assert all(part in warning for part in ("column 'v'", "'1.10' may be a version", "--decimal '.'"))
    assert values(files) == fields
    files.store.drop_table("t")
    assert not files.load(column(*fields), decimal=".").warnings
    assert values(files) == list(map(float, fields))


@pytest.mark.parametrize(
    "content",
    [
        column("1,5", "2,25", delimiter=";"),
        column("1,5", "2,05"),
        column("1,000,000", "1,234"),
        column("1,234", "2.5"),
        column("1.10", "2.25", "3"),
        column("1.0", "2.25"),
        column("1.10", *["1.1"] * 40, "1.05"),
        '{"v":1.10}\n{"v":1.1}\n',
    ],
)
def test_evident_numbers_have_no_warning(files, small_blocks, content):
    assert not files.load(content).warnings


@pytest.mark.parametrize("delimiter", ",\t")
def test_possible_thousands_in_an_integer_column(files, delimiter):
    files.store.sql("CREATE TABLE t (id INT PRIMARY KEY, v INT)")
    content = column("1.000", "25.000", "12", delimiter=delimiter)
    (warning,) = files.load(content).warnings
    assert "column 'v'" in warning
    assert "--decimal ','" in warning
    assert not files.load(content, decimal=",", on_conflict="replace").warnings
    assert values(files) == [1000, 25000, 12]


def test_null_note_names_the_option_that_keeps_the_marker(files):
    files.store.sql("CREATE TABLE t (id INT PRIMARY KEY, region TEXT, n INT)")
    content = "id,region,n\n1,NA,NA\n2,EMEA,3\n"
    assert "NA is NULL in: region, n (--type region=string keeps" in str(files.load(content))
    assert files.rows()[0] == (1, None, None)
    files.load(content, types={"region": "string"}, on_conflict="replace")
    assert files.rows()[0] == (1, "NA", None)


@pytest.mark.parametrize(
    ("content", "names", "rows", "warning"),
    [
        ("# exported\nname\nAnn\nBob\n", "name", [("Ann",), ("Bob",)], "skipped 1 line"),
        ("#a\n#b\nn\n1\n2\n", "n", [(1,), (2,)], "skipped 2 lines"),
        ("#tag\nx\ny\n", "#tag", [("x",), ("y",)], "read as the header"),
        ("# a,b\nx,y\nz,w\n", "#_a b", [("x", "y"), ("z", "w")], "read as the header"),
        ("# of items\n1\n2\n", "#_of_items", [(1,), (2,)], None),
        ('"# a"\nx\ny\n', None, [("x",), ("y",)], None),
        ("color\n#fff\nred\n", "color", [("#fff",), ("red",)], None),
    ],
)
def test_comment_or_header(files, content, names, rows, warning):
    report = files.load(content)
    assert report.schema.column_names == (tuple(names.split()) if names else ("# a",))
    assert files.rows() == rows
    assert [warning in each and "--skip" in each for each in report.warnings] == [True] * bool(warning)


def test_skip_zero_keeps_a_header_that_looks_like_a_title(files):
    files.load("name,,\nAnn,Paris,FR\nBob,Rome,IT\n", skip=0)
    assert files.rows() == [("Ann", "Paris", "FR"), ("Bob", "Rome", "IT")]


@pytest.mark.parametrize(("value", "hint"), [("2.500", "--decimal ','"), ("2.5", "float or decimal")])
def test_fraction_in_an_integer_column(files, value, hint):
    error = files.error(column(1, value), types={"v": "int32"})
    assert (error.line, error.column) == (3, "v")
    assert "has a fraction" in error.problem
    assert hint in error.problem


@pytest.mark.parametrize(
    "fields",
    [
        ["2024-01-01 10:00:00.123456789"],
        ["2024-01-01 10:00Z", "2024-01-02 10:00Z", "2024-01-01T10:00:00.1234567Z"],
        [f"2024-01-01 10:00:00.{n:09}" for n in range(801, 1002)],
    ],
)
def test_nanoseconds_are_named(files, fields):
    assert "microseconds" in files.error(column(*fields), types={"v": "timestamp_ntz"}).problem
    (warning,) = files.load(column(*fields)).warnings
    assert "column 'v'" in warning
    assert "microseconds" in warning
    assert values(files) == fields


@pytest.mark.parametrize(
    ("content", "options", "hint", "expected"),
    [
        (column('"a', "b", 'c"'), {}, "--quote ''", ["a\n1\tb\n2\tc"]),
        (column('"a', 'b"', delimiter=","), {}, "--quote ''", ["a\n1,b"]),
        (column('"a\nb"'), {}, None, ["a\nb"]),
        (column(1) + "\ufeffID\tv\n1\t2\n", {}, "repeats the header", [1, 2]),
        ("a,v\n1,2\n,\n", {}, "--raw", [2]),
        (column("204.118.337"), {}, "may be a code", ["204.118.337"]),
        (column("204.118.337", delimiter=";"), {}, "may be a code", [204118337]),
        (column("204.118.337"), {"decimal": ","}, None, [204118337]),
        (column("2024-03-05 09:00-10:00"), {}, "range", ["2024-03-05 09:00-10:00"]),
        (column("2024-03-05 16:00-05:00"), {}, None, [datetime(2024, 3, 5, 21, tzinfo=UTC)]),
        ("a,v\n03.25.2024,04.02.2024\n", {}, "like column 'a'", [date(2024, 4, 2)]),
        (column("05.03."), {"date_formats": {"v": "%d.%m."}}, "no year", [date(1900, 3, 5)]),
        (
            column("2024 10 GMT"),
            {"date_formats": {"v": "%Y %H %Z"}, "timezone": "Asia/Tokyo"},
            None,
            [datetime(2024, 1, 1, 10, tzinfo=UTC)],
        ),
    ],
)
def test_doubtful_readings_are_reported(files, content, options, hint, expected):
    assert [hint in each for each in files.load(content, **options).warnings] == [True] * bool(hint)
    assert values(files) == expected


def test_blank_lines_of_a_single_column_may_be_null(files):
    assert "--raw" in files.load("n\n5\n\n7\n").warnings[0]
    assert files.load("n\n5\n\n7\n", raw=True).rows == 3


def test_table_name_ignores_case(store, tmp_path):
    store.sql("CREATE TABLE orders (id BIGINT)")
    (tmp_path / "a.csv").write_text("id\n1\n")
    assert crescando.load_file(store, tmp_path / "a.csv", "ORDERS").schema.name == "orders"


def test_memory_does_not_grow_with_blank_lines(files):
    content = ",".join(f"c{n}" for n in range(100)) + "\n" * 3_000_000 + "1," * 99 + "1\n"
    allocated = pa.default_memory_pool().total_bytes_allocated()
    tracemalloc.start()
    try:
        assert files.load(content).rows == 1
        assert tracemalloc.get_traced_memory()[1] < 60 << 20
    finally:
        tracemalloc.stop()
    assert pa.default_memory_pool().total_bytes_allocated() - allocated < 60 << 20
