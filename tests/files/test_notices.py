"""Each guess is reported with its column and the option that settles it."""

import pytest

from tests.files.test_forms import column


def values(files):
    return [row[1] for row in files.rows()]


@pytest.mark.parametrize(
    ("fields", "numbers", "mark", "hint"),
    [
        (['"1,2"', '"3,10"', '"3,1"', "5"], [1.2, 3.1, 3.1, 5.0], ",", "list"),
        (['"101,102"', '"103,104,105"', "7"], [101102, 103104105, 7], ".", "list"),
        (["1.10", "1.1", "2.0"], [1.1, 1.1, 2.0], ".", "version"),
        (["1.9"] * 40 + ["1.10"], [1.9] * 40 + [1.1], ".", "version"),
    ],
)
@pytest.mark.parametrize("delimiter", ",\t")
def test_possible_lists_and_versions(files, small_blocks, fields, numbers, mark, hint, delimiter):
    content = column(*(x if delimiter == "," else x.strip('"') for x in fields), delimiter=delimiter)
    (warning,) = files.load(content).warnings
    assert all(part in warning for part in ("column 'v'", hint, "--type v=string", f"--decimal {mark!r}"))
    assert values(files) == numbers
    files.store.drop_table("t")
    assert not files.load(content, decimal=mark).warnings
    files.store.drop_table("t")
    assert not files.load(content, types={"v": "string"}).warnings
    assert values(files) == [field.strip('"') for field in fields]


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
