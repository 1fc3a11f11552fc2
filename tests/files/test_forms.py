"""Each form of a file gives the right table, or an error that names the cause."""

import bz2
import csv
import gzip
import io
import lzma
import random
import zipfile
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path

import pyarrow as pa
import pytest

import crescando
from crescando import DataType
from crescando.errors import FileError
from tests.scale import quick_cases

CLEAN = "id,city,zip_code,price,day\n1,Zürich,08001,1234.5,2024-01-31\n2,Köln,50667,,2024-02-03\n"
ROWS = [(1, "Zürich", "08001", 1234.5, date(2024, 1, 31)), (2, "Köln", "50667", None, date(2024, 2, 3))]
SEMICOLONS = CLEAN.replace(",", ";")


def zipped(data, names=("data/in.csv", "__MACOSX/._in.csv", "README.txt")):
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        for name in names:
            archive.writestr(name, data)
    return buffer.getvalue()


def dated(first, second):
    return CLEAN.replace("2024-01-31", first).replace("2024-02-03", second)


def column(*values, delimiter="\t"):
    return f"id{delimiter}v\n" + "".join(f"{n}{delimiter}{value}\n" for n, value in enumerate(values))


COMPRESSORS = {
    "gzip": gzip.compress,
    "bz2": bz2.compress,
    "xz": lzma.compress,
    "zstd": lambda data: pa.compress(data, "zstd", asbytes=True),
    "zip": zipped,
}
FORMS = {
    "clean": CLEAN,
    "tabs": CLEAN.replace(",", "\t"),
    "pipes": CLEAN.replace(",", "|"),
    "sep line": "sep=;\r\n" + SEMICOLONS,
    "decimal comma": SEMICOLONS.replace("1234.5", "1.234,5"),
    "thousands space": SEMICOLONS.replace("1234.5", "1\xa0234,5"),
    "thousands comma": CLEAN.replace("1234.5", '"1,234.5"'),
    "crlf": CLEAN.replace("\n", "\r\n"),
    "cr": CLEAN.replace("\n", "\r"),
    "no final line end": CLEAN.rstrip(),
    "title": 'Prices, "draft\n\n' + CLEAN,
    "padded title": "Prices,,,,\n,,,,\n" + CLEAN,
    "comments": "# a\n# b\n# c\n# d\n" + CLEAN,
    "group names": "Place,,,Sale,\n" + CLEAN,
    "empty rows": "\n" + CLEAN.replace("\n", "\n\n,,,,\n  \n"),
    "header spelling": CLEAN.replace("id,city,zip_code", "ID , City,Zip Code"),
    "padding": CLEAN.replace(",", " , ").replace("Köln", '"Köln"'),
    "all quoted": '"' + CLEAN.rstrip().replace(",", '","').replace("\n", '"\n"') + '"',
    "final delimiter": CLEAN.replace("\n", ",\n"),
    "final delimiter in header": CLEAN.replace("\n", ",\n", 1),
    "final delimiter in rows": dated("2024-01-31,", "2024-02-03,"),
    "title and final delimiter": "Prices\n" + dated("2024-01-31,", "2024-02-03,"),
    "NA": CLEAN.replace(",,", ",NA,"),
    "day first": dated("31/01/2024", "03/02/2024"),
    "month first": dated("1/31/2024", "2/3/2024"),
    "dots": dated("2024/01/31", "03.02.2024"),
    "month names": dated("31-JAN-2024", '"February 3, 2024"'),
    "byte order mark": CLEAN.encode("utf-8-sig"),
    **{name: compress(CLEAN.encode()) for name, compress in COMPRESSORS.items()},
}


@pytest.mark.parametrize("form", FORMS)
def test_form_gives_the_clean_table(files, form):
    assert files.load(FORMS[form]).schema.column_names == ("id", "city", "zip_code", "price", "day")
    assert repr(files.rows()) == repr(ROWS)


TEXTS = {
    "in.csv": "id,city\n1,{}\n",
    "in.jsonl": '\n{{"id": 1, "city": "{}"}}\n',
    "in.json": '[\n{{"id": 1, "city": "{}"}}]',
}


@pytest.mark.parametrize("name", TEXTS)
@pytest.mark.parametrize(
    ("encoding", "city", "line"),
    [
        ("cp1252", "Köln", 2),
        ("cp1250", "Łódź", 2),
        ("utf-16", "Bonn", 1),
        ("utf-16-le", "Bonn", 1),
        ("utf-16-be", "Bonn", 1),
        ("utf-32", "Köln", 1),
    ],
)
def test_another_encoding_needs_the_option(files, name, encoding, city, line):
    content = TEXTS[name].format(city).encode(encoding)
    error = files.error(content, name)
    assert (error.line, "--encoding" in error.problem) == (line, True)
    assert not files.load(content, name, encoding=encoding).warnings
    assert files.rows() == [(1, city)]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_a_byte_order_mark_is_no_part_of_the_first_name(files, encoding):
    assert files.load(f"\ufeff{CLEAN}".encode(encoding), encoding=encoding).schema.column_names[0] == "id"


def test_changed_strings_are_reported(files):
    warnings = files.load("""id,a,b,"'=c"\n1,x,"'-x",z\n2, x ,y ,z\n""").warnings
    assert files.rows() == [(1, "x", "-x", "z"), (2, "x", "y", "z")]
    assert warnings == (
        """removed the apostrophe that escapes the column name "'=c"; --raw keeps it""",
        "removed spaces around unquoted strings in 'a', 'b', first from ' x ' on line 3; --raw keeps them",
        """removed apostrophes that escape formulas in 'b', first from "'-x" on line 2; --raw keeps them""",
    )


@pytest.mark.parametrize("url", ["s3://b/in.csv", "s3:/b/in.csv", "git+ssh://me:secret@b/in.csv", "file:/in"])
def test_a_url_is_not_a_local_path(files, monkeypatch, url):
    files.load(CLEAN)
    monkeypatch.chdir(files.folder)
    Path(url).parent.mkdir(parents=True)
    Path(url).write_text(CLEAN)
    for path in (url, Path(url)):
        with pytest.raises(FileError, match="not a URL") as raised:
            crescando.load_file(files.store, path, "t")
        assert "secret" not in str(raised.value)
        with pytest.raises(FileError, match="not a URL"):
            crescando.export_file(files.store, "t", path, format="jsonl")
    assert (Path(url).read_text(), files.rows()) == (CLEAN, ROWS)


@pytest.mark.parametrize(
    ("values", "options", "expected"),
    [
        (["1.234", "2"], {}, [1.234, 2.0]),
        (["1.234", "2"], {"decimal": ","}, [1234, 2]),
        (["1,234", "1,234,567"], {}, [1234, 1234567]),
        (["1,234", "−0,5"], {}, [1.234, -0.5]),
        (["9007199254740993", "-1"], {}, [9007199254740993, -1]),
        (["9007199254740993", "0.5"], {}, [Decimal("9007199254740993.0"), Decimal("0.5")]),
        (["0.10000000000000001", "1e-3", "-inf"], {}, [0.1, 0.001, float("-inf")]),
        (["007", "1.0", "1e2"], {"types": {"V": "int8"}}, [7, 1, 100]),
        (["TRUE", "false"], {}, [True, False]),
        (["yes", "0"], {"types": {"v": "bool"}}, [True, False]),
        (["", '""', " a ", '" a "', '5" nail', "\\N"], {}, [None, "", "a", " a ", '5" nail', None]),
        (["DE", "NA", '"NA"'], {"null": "NA"}, ["DE", None, "NA"]),
        (['"DE"', "NA", '"NA"'], {}, ["DE", None, "NA"]),
        (['"a', 'b"'], {"quote": ""}, ['"a', 'b"']),
        ([" a ", '"\'=1"'], {"raw": True}, [" a ", "'=1"]),
        (["03/04/2024"], {"date_order": "mdy"}, [date(2024, 3, 4)]),
        (["03/04/24"], {"date_formats": {"v": "%d/%m/%y"}}, [date(2024, 4, 3)]),
        (["1/31/2024 12:05 AM"], {}, [datetime(2024, 1, 31, 0, 5)]),
        (["2024-01-01T05:30+0530"], {}, [datetime(2024, 1, 1, tzinfo=UTC)]),
        (["2050-07-01 02:00"], {"timezone": "Europe/Paris"}, [datetime(2050, 7, 1, tzinfo=UTC)]),
    ],
)
def test_values(files, values, options, expected):
    files.load(column(*values), **options)
    assert repr([value for _, value in files.rows()]) == repr(expected)


@pytest.mark.parametrize(
    "values",
    [
        ["1", "9223372036854775808"],
        ["1.5", "0.12345678901234567890123"],
        ["1.5", "1e999"],
        ["1.5", "2,5"],
        ["1", "0x10"],
        ["12E3", "45E6"],
        ["12E3", "1234"],
        ["+49", "+1"],
        ["192.168.100.200"],
        ["$5", "$6"],
        ["03/04/24"],
        ["2024-02-29", "2023-02-29"],
        ["2024-01-01 00:00", "2024-01-01 00:00:00.123456789"],
        ["DE", "NA"],
    ],
)
def test_doubtful_values_stay_strings_with_a_warning(files, values):
    (warning,) = files.load(column(*values)).warnings
    assert "column 'v'" in warning
    assert [value for _, value in files.rows()] == values


def test_serial_dates_stay_numbers_with_a_warning(files):
    (warning,) = files.load("Order Date,n\n45322,45322\n").warnings
    assert "column 'order_date'" in warning
    assert files.rows() == [(45322, 45322)]


def test_totals_above_a_footnote_are_reported(files):
    (warning,) = files.load("a,n\nx,1\nTotal,1\nSource: ledger,\n").warnings
    assert warning.startswith("line 3: 'Total'")


def test_na_is_null_except_among_two_letter_codes(files):
    files.load("id,n,tail,country\n1,5,N14228,DE\n2,NA,NA,NA\n")
    assert files.rows()[1] == (2, None, None, "NA")


@pytest.mark.parametrize(
    ("early", "late", "expected"),
    [
        ("1", "1.5", (1.0, 1.5)),
        ("1.50", "x", ("1.50", "x")),
        ("1", "007", ("1", "007")),
        ("", "7", (None, 7)),
        ("1.234", "2,5", (1234.0, 2.5)),
        ("NA", "DE", ("NA", "DE")),
        ("03/04/2024", "03/14/2024", (date(2024, 3, 4), date(2024, 3, 14))),
        ("03.04.2024", "03.14.2024", (date(2024, 3, 4), date(2024, 3, 14))),
        ("a", "€ é", ("a", "€ é")),
    ],
)
def test_last_row_decides_how_the_first_is_read(files, small_blocks, early, late, expected):
    files.load(column(*[early] * 60, late))
    assert [value for _, value in files.rows()] == [expected[0]] * 60 + [expected[1]]


@pytest.mark.parametrize(
    ("content", "options", "line", "name", "hint"),
    [
        (column("01/01/2024", "03/04/2024"), {}, 3, "v", "--date-order"),
        (column("13/01/2024", "01/13/2024"), {}, 3, "v", "--date-order"),
        (column("1,234"), {}, 2, "v", "--decimal"),
        (column("1.234", delimiter=";"), {}, 2, "v", "--decimal"),
        (column("1.5"), {"decimal": ","}, 2, "v", "--decimal"),
        (column("2024-01-01 00:00Z", "2024-01-01 00:00"), {}, 3, "v", "--timezone"),
        (column("2024-10-27 02:30"), {"timezone": "Europe/Paris"}, 2, "v", "clock change"),
        (column(1, 128), {"types": {"v": "int8"}}, 3, "v", "does not fit"),
        (column(1, 1.5), {"types": {"v": "int64"}}, 3, "v", "does not fit"),
        (column(1, 2**128 + 1), {"types": {"v": "int64"}}, 3, "v", "does not fit"),
        (column(1, 0.125), {"types": {"v": "decimal(5,2)"}}, 3, "v", "does not fit"),
        (column(1, 1e39), {"types": {"v": "float32"}}, 3, "v", "does not fit"),
        (column(1, ""), {"key": "v"}, 3, "v", "missing"),
        (column(1.5, "NaN"), {"key": "v"}, 3, "v", "NaN"),
        (column('"a\nb"', *range(60), 7), {"key": "v"}, 64, "v", "also on line 11"),
        (column(*["a"] * 60, '"b', "c"), {}, 62, "v", "quote"),
        (column('"a', '"b"'), {}, 2, "v", "quote"),
        ('a,"b\n1,2\n', {}, 1, None, "quote"),
        ('Title\r\n\r\na,b\r\n1,"x\r\ny"\r\n\r\n2\r\n', {}, 7, "b", "expected 2 fields"),
        ("a,b,c\n1,x,\n2,x, y,\n", {}, 3, "c", "found 4"),
        ("a,b\n1,2,3\n4,5,6\n", {}, 2, "b", "found 3"),
        ("name\nx, y\nz, w\n", {}, 2, "name", "--delimiter"),
        ("a,b;c\nd,e;f\n", {}, None, None, "--delimiter"),
        ("1,a\n2,b\n", {}, 1, None, "--no-header"),
        ("a,n\nx,1\ny,2\nTotal,3\n\n", {}, 4, "a", "--skip-footer"),
        (column("é", *["a"] * 60).encode() + b"9\t\xe9\n", {}, 63, None, "--encoding"),
        (column("é", *["a"] * 60).encode("cp1252") + "9\té\n".encode(), {}, 2, None, "--encoding"),
        (column("Москва").encode("cp1251"), {}, 2, None, "--encoding"),
        (CLEAN.encode("utf-16")[:-1], {"encoding": "utf-16"}, 3, None, "not valid utf-16"),
        (CLEAN.encode("utf-16-le"), {"encoding": "utf-16"}, 1, None, "utf-16-le"),
        ("имя\nЯ\n".encode("utf-16-le"), {"header": True}, 1, None, "--encoding"),
        ("", {}, None, None, "no header"),
        (zipped("a", ["a.csv", "b.csv"]), {}, None, None, "2 data files"),
        (zipped("a", ["[Content_Types].xml"]), {}, None, None, "workbook"),
        (CLEAN, {"key": "nope"}, None, None, "--key"),
        (CLEAN, {"encoding": "hex"}, None, None, "--encoding"),
        (CLEAN, {"delimiter": "ab"}, None, None, "--delimiter"),
        (CLEAN, {"on_conflict": "keep"}, None, None, "primary key"),
        ('{"a":1}\n\n{"a":', {}, 3, None, "invalid JSON"),
        ('{"a":1}\n{"a":1,"a":2}\n', {}, 2, "a", "twice"),
        ('{"a":"\\udc00"}\n', {}, 1, None, "Unicode"),
        ('[{"a":1}]', {"format": "jsonl"}, 1, None, "one JSON object per line"),
        ('{"a":1}', {"skip": 1}, None, None, "does not apply"),
        ('{"a":1}', {"quote": "'"}, None, None, "--quote does not apply"),
    ],
    ids=lambda value: ascii(value)[:20] if isinstance(value, str) else "",
)
def test_error_names_line_column_and_fix(files, small_blocks, content, options, line, name, hint):
    error = files.error(content, **options)
    assert (error.line, error.column) == (line, name)
    assert hint in str(error)


@pytest.mark.parametrize("name", COMPRESSORS)
def test_truncated_archive(files, name):
    data = COMPRESSORS[name](column(*range(30_000)).encode())
    for size in (len(data) // 2, len(data) - 3):
        assert "truncated" in files.error(data[:size]).problem


@pytest.mark.parametrize(
    ("content", "options", "names", "rows"),
    [
        ("a,A,,a_2\n1,2,3,4\n", {}, "a a_3 column3 a_2", [(1, 2, 3, 4)]),
        (",v\n0,x\n1,y\n", {}, "column1 v", [(0, "x"), (1, "y")]),
        ("c,2023,2024\nx,1,2\n", {}, "c 2023 2024", [("x", 1, 2)]),
        ("List\n\na,b\nx,y\n", {}, "a b", [("x", "y")]),
        ("List, new\n\na,b\nx,1\n", {}, "a b", [("x", 1)]),
        ("a,b\nx,none\ny,1\n", {}, "a b", [("x", "none"), ("y", "1")]),
        ("a,b\n", {}, "a b", []),
        ("1;2,5\n2;3,5\n", {"header": False}, "column1 column2", [(1, 2.5), (2, 3.5)]),
        ("a,b\nkg,m\n1,2\n", {"skip": 1, "names": ["x", "y"]}, "x y", [(1, 2)]),
        ("a,n\nx,1\nTotal,1\n\nend\n", {"skip_footer": 2}, "a n", [("x", 1)]),
        ("a,n\nTotal,1\n", {"skip_footer": 0}, "a n", [("Total", 1)]),
        ("a,b\nЯ,1\n".encode("cp1251"), {"encoding": "cp1251", "ignore": "b"}, "a", [("Я",)]),
    ],
)
def test_layouts(files, content, options, names, rows):
    assert files.load(content, **options).schema.column_names == tuple(names.split())
    assert files.rows() == rows


@quick_cases(every=2)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_random_fields_across_block_boundaries(files, small_blocks, encoding):
    rng, buffer = random.Random(encoding), io.StringIO()
    rows = [(n, "".join(rng.choices('ab ,""\r\n\0é😀\ufeff', k=rng.randint(1, 40)))) for n in range(120)]
    csv.writer(buffer).writerows([("id", "v"), *rows])
    files.load(buffer.getvalue().encode(encoding), encoding=encoding, raw=True)
    assert files.rows() == rows


def test_json_keeps_late_keys_long_numbers_and_nested_values(files, small_blocks):
    flat = "".join(f'{{"id":{n},"n":1,"s":"12","d":"2024-01-31"}}\n' for n in range(9))
    last = '{"s":"NA","id":9,"n":123456789012345678901,"More":{"a":[1.10,null,"é"]}}\n'
    assert files.load(flat + last, "in.jsonl").schema.column("More").type is DataType.STRING
    assert files.rows()[8:] == [
        (8, "1", "12", date(2024, 1, 31), None),
        (9, "123456789012345678901", "NA", None, '{"a":[1.10,null,"é"]}'),
    ]
