"""Formulas, escapes and number formats, in workbooks written as other programs write them."""

import io
import zipfile
from datetime import date, datetime

import openpyxl
import pytest

from crescando.files.xlsx import Workbook, cell_name

MAIN = 'xmlns="http://schemas.openxmlformats.org/spreadsheetml/2006/main"'
PACKAGE = "http://schemas.openxmlformats.org/package/2006"
RELATIONS = "http://schemas.openxmlformats.org/officeDocument/2006/relationships"
TYPE = "application/vnd.openxmlformats-officedocument.spreadsheetml"
MARKED = '<calcPr calcId="124519" fullCalcOnLoad="1"/>'


def inline(text):
    return f'<c t="inlineStr"><is><t>{text}</t></is></c>'


def workbook(cells, *, header="v", strings=(), formats=(), settings="", name="data", order=1):
    """Return a sheet with the columns id and `header`. Style n has the id or code ``formats[n - 1]``."""
    rows = [f'<row r="{n}"><c><v>{n}</v></c>{cell}</row>' for n, cell in enumerate(cells, 2)]
    ids = [each if isinstance(each, int) else 164 + n for n, each in enumerate(formats)]
    codes = [
        f"<numFmt numFmtId='{n}' formatCode='{x}'/>" for n, x in zip(ids, formats, strict=True) if n != x
    ]
    styles = "".join(f'<xf numFmtId="{each}"/>' for each in [0, *ids])
    parts = {
        "[Content_Types].xml": f'<Types xmlns="{PACKAGE}/content-types">'
        f'<Override PartName="/xl/workbook.xml" ContentType="{TYPE}.sheet.main+xml"/>'
        f'<Override PartName="/xl/strings.xml" ContentType="{TYPE}.sharedStrings+xml"/></Types>',
        "xl/workbook.xml": f'<workbook {MAIN} xmlns:r="{RELATIONS}">'
        f'<sheets><sheet name="{name}" sheetId="1" r:id="s"/></sheets>{settings}</workbook>',
        "xl/_rels/workbook.xml.rels": f'<Relationships xmlns="{PACKAGE}/relationships">'
        f'<Relationship Id="s" Type="{RELATIONS}/worksheet" Target="sheet.xml"/></Relationships>',
        "xl/strings.xml": f"<sst {MAIN}>{''.join(f'<si>{each}</si>' for each in strings)}</sst>",
        "xl/styles.xml": f"<styleSheet {MAIN}><numFmts>{''.join(codes)}</numFmts>"
        f"<cellXfs>{styles}</cellXfs></styleSheet>",
        "xl/sheet.xml": f"<worksheet {MAIN}><sheetData><row>{inline('id')}{inline(header)}</row>"
        f"{''.join(rows[::order])}</sheetData></worksheet>",
    }
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for path, content in parts.items():
            archive.writestr(path, content)
    return buffer.getvalue()


def values(files):
    return [value for _, value in files.rows()]


def formula(result, kind="n"):
    return f'<c t="{kind}"><f>A2*2</f>{"" if result is None else f"<v>{result}</v>"}</c>'


@pytest.mark.parametrize(
    ("cells", "settings", "expected", "warning"),
    [
        ([formula(0), formula("0.0")], MARKED, [None, None], "cell B2: the formula has no calculated result"),
        ([formula(0, "b"), formula(0, "str"), formula("", "str")], MARKED, [None] * 3, "no calculated"),
        (['<c><f t="shared" si="0"/><v>0</v></c>', "<c><v>0</v></c>"], MARKED, [None, 0], "no calculated"),
        ([formula(4), formula(None)], "", [4, None], "cell B3: the formula has no calculated result"),
        ([formula(4), formula("")], "", [4, None], "no calculated"),
        ([formula("a", "str"), formula(None, "str")], "", ["a", None], "no calculated"),
        ([formula(0), formula(0.5)], MARKED, [0, 0.5], "cell B2: the workbook is marked for recalculation"),
        ([formula(4), formula("", "str")], MARKED, [4, None], None),
        # The settings that Excel and LibreOffice save.
        ([formula(0), formula("", "str")], '<calcPr calcId="191029"/>', [0, None], None),
        ([formula(0, "b")], '<calcPr iterateCount="100" refMode="A1" iterate="false"/>', [False], None),
        ([formula(0)], '<calcPr fullCalcOnLoad="0"/>', [0], None),
    ],
)
def test_only_calculated_results_load_silently(files, cells, settings, expected, warning):
    warnings = files.load(workbook(cells, settings=settings), "in.xlsx").warnings
    assert values(files) == expected
    assert [warning in each for each in warnings] == ([True] if warning else [])


ESCAPES = {
    "a_x000D_\nb": "a\r\nb",
    "a_x000d__x0009_b_x0001_": "a\r\tb\x01",
    "_x005F_x000D_": "_x000D_",
    "_x005f_x005F_": "_x005F_",
    "max005F_1": "max005F_1",
    "_xD83D__xDE00_": "\N{GRINNING FACE}",
    "_xD83D_ _xDE00__x0041_": "_xD83D_ _xDE00_A",
    "_x00D_ _x00G1_ _X000D_": "_x00D_ _x00G1_ _X000D_",
}


@pytest.mark.parametrize("kind", ["shared", "rich", "inline", "formula"])
def test_escapes_are_decoded_once(files, kind):
    rich = '<r><t>{}</t></r><r><rPr><b/></rPr><t/></r><rPh sb="0" eb="1"><t>hint</t></rPh>'
    strings = [(rich if kind == "rich" else "<t>{}</t>").format(each) for each in ESCAPES]
    cells = {"inline": map(inline, ESCAPES), "formula": (formula(each, "str") for each in ESCAPES)}
    shared = (f'<c t="s"><v>{n}</v></c>' for n in range(len(ESCAPES)))
    assert not files.load(workbook(cells.get(kind, shared), strings=strings), "in.xlsx").warnings
    assert values(files) == list(ESCAPES.values())


def test_escapes_in_names_are_decoded(files):
    data = workbook([inline("a")], header="Zip_x000D_\nCode", name="my_x0020_data")
    assert files.load(data, "in.xlsx", sheet="my data").schema.column_names == ("id", "zip_code")


DATES = [*range(14, 18), *range(27, 32), 34, 35, 36, *range(50, 59), *range(71, 75), 81]
TIMES = [*range(18, 22), 32, 33, 34, 35, 45, 47, 52, 53, 55, 56, 75, 76, 78, 80]
NUMBERS = [*range(14), *range(37, 45), 48, 49, *range(59, 63), *range(67, 71)]


@pytest.mark.parametrize(
    ("formats", "stored", "expected"),
    [
        ([*DATES, '[$-411]ggge"年"', "bbbb", "ว/ด/ปปปป", '"a;b" d.m.yyyy;@', "MM"], 45323, "2024-02-01"),
        ([22, 77, "yyyy-mm-dd hh:mm:ss.000", "d/m h:00", 20], 45323, "2024-02-01T00:00:00"),
        ([*DATES, 22, 77], 45323.75, "2024-02-01T18:00:00"),
        ([*TIMES, "[$-409]h:mm AM/PM;@"], 0.75, "18:00:00"),
        ([46, 79, "[mm]:ss.00", "[ช]:นน", 20, 33], 1.5, "36:00:00"),
        ([*NUMBERS, "General", '0.0 "days"', r"0\ \m", "[Red]0_s", "#,##0 บาท", "0.0E+0"], 45323, "45323"),
    ],
)
def test_the_format_decides_between_number_date_and_time(formats, stored, expected):
    cells = [f'<c s="{style}"><v>{stored}</v></c>' for style in range(1, len(formats) + 1)]
    book = Workbook(io.BytesIO(workbook(cells, formats=formats)))
    found = [row[1].value for number, row in book.rows(book.sheets["data"]) if number > 1]
    assert dict(zip(formats, found, strict=True)) == dict.fromkeys(formats, expected)


@pytest.mark.parametrize(
    ("cell", "options", "expected"),
    [
        ('<c s="1"><v>45323</v></c>', {"formats": [31]}, date(2024, 2, 1)),
        (
            '<c s="1"><v>43861</v></c>',
            {"formats": [57], "settings": '<workbookPr date1904="1"/>'},
            date(2024, 2, 1),
        ),
        ('<c s="1" t="d"><v>2024-02-01T00:00:00</v></c>', {"formats": [77]}, datetime(2024, 2, 1)),
    ],
)
def test_dates_load_as_dates(files, cell, options, expected):
    files.load(workbook([cell], **options), "in.xlsx")
    assert values(files) == [expected]


def repacked(data, replacements, rename=str):
    """Return a workbook with strings replaced in its parts and in their names."""

    def replaced(text):
        for old, new in replacements.items():
            text = text.replace(old, new)
        return text

    buffer = io.BytesIO()
    with zipfile.ZipFile(io.BytesIO(data)) as old, zipfile.ZipFile(buffer, "w") as new:
        for name in old.namelist():
            new.writestr(rename(replaced(name)), replaced(old.read(name).decode()))
    return buffer.getvalue()


STRICT = {
    MAIN: 'xmlns="http://purl.oclc.org/ooxml/spreadsheetml/main"',
    RELATIONS: "http://purl.oclc.org/ooxml/officeDocument/relationships",
}
PACKAGES = {
    "strict": (STRICT, str),
    "parts at the root": ({"xl/": ""}, str),
    "other names": ({"xl/": "a/b/", "workbook.xml": "book2.xml", "styles.xml": "looks.xml"}, str),
    "only relationships": ({"xl/": "a/", "styles.xml": "looks.xml", "Override": "Other"}, str),
    "upper case": ({}, str.upper),
    "backslashes": ({'Target="xl/': 'Target="xl\\'}, lambda name: name.replace("/", "\\")),
    "leading slashes": ({}, "/{}".format),
    "dot segments": ({'Target="styles': 'Target="../xl/./looks', "xl/styles": "xl/looks"}, str),
    "escaped names": ({"sheet1.xml": "a%20b.xml"}, lambda name: name.replace("%20", " ")),
}


@pytest.mark.parametrize("layout", PACKAGES)
def test_parts_are_found_in_any_valid_package(files, layout):
    book, buffer = openpyxl.Workbook(), io.BytesIO()
    for row in ["item", "day"], ["tea", date(2024, 2, 1)]:
        book.active.append(row)
    book.save(buffer)
    files.load(repacked(buffer.getvalue(), *PACKAGES[layout]), "in.xlsx")
    assert files.rows() == [("tea", date(2024, 2, 1))]


def test_strict_shared_strings(files):
    data = workbook(['<c t="s"><v>0</v></c>'], strings=["<r><t>a</t></r><r><t>b</t></r>"])
    files.load(repacked(data, STRICT, str.title), "in.xlsx")
    assert values(files) == ["ab"]


def cell_value(cell, code):
    book = Workbook(io.BytesIO(workbook([cell], formats=[code])))
    return list(book.rows(book.sheets["data"]))[1][1][1].value


@pytest.mark.parametrize(
    ("stored", "code", "expected"),
    [
        ("2024-02-01", 14, "2024-02-01"),
        ("2024-02-01", 22, "2024-02-01T00:00:00"),
        ("2024-02-01T00:00:00.000Z", 14, "2024-02-01"),
        ("2024-02-01T10:10:09.99999979045242825", 22, "2024-02-01T10:10:10"),
        ("2024-02-01T10:10:09.123456", 22, "2024-02-01T10:10:09.123456"),
        ("2024-02-01T10:00:00+01:00", 22, "2024-02-01T10:00:00+01:00"),
        ("1850-02-01", 14, "1850-02-01"),
        ("17:59:59.99999999999680250", 20, "18:00:00"),
        ("T18:00:00", 0, "18:00:00"),
        ("1899-12-30T18:00:00", 20, "18:00:00"),
        ("1899-12-31T12:00:00", 46, "36:00:00"),
        ("PT255H10M9.99999999999S", 46, "255:10:10"),
    ],
)
def test_iso_dates(stored, code, expected):
    assert cell_value(f'<c s="1" t="d"><v>{stored}</v></c>', code) == expected


PHONE = r"[&lt;=9999999]###\-####;\(###\)\ ###\-####"


@pytest.mark.parametrize(
    ("code", "stored", "expected"),
    [
        ("00000", "2108", "02108"),
        ("00000", "0", "00000"),
        ("00000", "1234567", "1234567"),
        ("00000;@", "2108.0", "02108"),
        ("[$-409][Blue]00000_)", "2108", "02108"),
        (r"00000\-0000", "21081234", "02108-1234"),
        ("000-00-0000", "1234567", "001-23-4567"),
        ("[&lt;=99999]00000;00000-0000", "2108", "02108"),
        ("[&lt;=99999]00000;00000-0000", "21081234", "02108-1234"),
        (PHONE, "5551234", "555-1234"),
        (PHONE, "6175551234", "(617) 555-1234"),
        (PHONE, "911", "911"),
        (r"000\.000\.000\-00", "1234567890", "012.345.678-90"),
        ('0#" "##" "##" "##" "##', "612345678", "06 12 34 56 78"),
        ('"No. 0;"0000"/A"', "42", "No. 0;0042/A"),
        (r"\D\-00000", "1067", "D-01067"),
        ('"0"#########', "612345678", "0612345678"),
        (r"\0\00", "7", "007"),
        ("0000 0000 0000 0000 000", "1.23456789012345E+18", "1234 5678 9012 3450 000"),
        # Quantities, and values that are no codes.
        ("00000", "-5", "-5"),
        ("00000", "1.5", "1.5"),
        ('00000;-00000;"none"', "0", "0"),
        *((code, "5", "5") for code in ("0,000", "00.00", "00%", "00E+00", "00/00", '"$"00', "[$€-407]00")),
        *((code, "1234", "1234") for code in ("# ##0", '0" kg"', '"No. "0', '#,##0;-#,##0;"-"')),
    ],
)
def test_codes_load_as_displayed(code, stored, expected):
    assert cell_value(f'<c s="1"><v>{stored}</v></c>', code) == expected


@pytest.mark.parametrize(("types", "expected"), [({}, "02108-1234"), ({"v": "int64"}, 21081234)])
def test_a_code_is_a_number_only_in_a_numeric_column(files, types, expected):
    data = workbook(['<c s="1"><v>21081234</v></c>'], formats=["00000-0000"])
    files.load(data, "in.xlsx", types=types)
    files.load(data, "in.xlsx")
    assert values(files) == [expected] * 2


def test_cell_names():
    assert [cell_name(column, 7) for column in (0, 25, 26, 701, 702)] == ["A7", "Z7", "AA7", "ZZ7", "AAA7"]


def test_a_workbook_has_no_encoding(files):
    assert "--encoding applies only" in str(files.error(workbook([]), "in.xlsx", encoding="cp1252"))


def test_rows_stored_out_of_order_are_not_lost(files):
    files.load(workbook([inline("a"), inline("b"), inline("c")], order=-1), "in.xlsx")
    assert values(files) == ["a", "b", "c"]


@pytest.mark.parametrize("name", ["in.xlsx", "in.jsonl"])
def test_an_ambiguous_string_among_numbers_is_not_guessed_silently(files, name):
    def content(number):
        if name == "in.xlsx":
            return workbook([f"<c><v>{number}</v></c>", inline("1.200")])
        return f'{{"id": 1, "v": {number}}}\n{{"id": 2, "v": "1.200"}}\n'

    assert "'1.200' is a string among fractional numbers" in str(files.error(content(2.5), name, decimal=","))
    for decimal, expected in ((None, 1.2), (".", 1.2), (",", 1200)):
        warnings = files.load(content(3), name, decimal=decimal).warnings
        assert values(files) == [3, expected]
        assert ["specify --decimal" in each for each in warnings] == ([] if decimal else [True])
        files.store.drop_table("t")
