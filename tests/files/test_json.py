"""JSON arrays and documents."""

import json
import random

import pytest

TWO = [(1, "x"), (2, "y")]
RECORDS = '[{"a":1,"b":"x"},{"a":2,"b":"y"}]'
FEATURE = '{"type":"Feature","id":7,"properties":{"id":"p","n":1},"geometry":{"coordinates":[1.50,2]}}'


@pytest.mark.parametrize(
    ("content", "options", "names", "rows", "warning"),
    [
        (RECORDS, {}, "a b", TWO, None),
        (json.dumps(json.loads(RECORDS), indent=2), {}, "a b", TWO, None),
        ('{\n"a":1,"b":"x"\n}\n{\n"a":2,"b":"y"\n}', {}, "a b", TWO, None),
        ('[{"a":1,"b":"x"}]\n[]\n[{"a":2,"b":"y"}]', {}, "a b", TWO, None),
        (f'{{"items":{RECORDS}}}', {}, "a b", TWO, None),
        (f'{{"n":2,"errors":[],"data":{{"items":{RECORDS}}}}}', {}, "a b", TWO, "without 'n, errors'"),
        (f'{{"x":[{{}}],"y.z":{{"w":{RECORDS}}}}}', {"records": "y.z.w"}, "a b", TWO, None),
        ('{"a":[1,2],"b":["x","y"]}', {}, "a b", TWO, None),
        ('{"a":{"0":1,"1":2},"b":{"1":"y","0":"x"}}', {}, "a b", TWO, None),
        ('{"a":{"p":1},"b":{"p":2}}', {}, "key p", [("a", 1), ("b", 2)], "--orient columns"),
        ('{"a":{"p":1},"b":{"p":2}}', {"orient": "columns"}, "key a b", [("p", 1, 2)], None),
        ('{"columns":["a","b"],"data":[[1,"x"],[2,"y"]]}', {}, "a b", TWO, None),
        ('[["a","b"],[1,"x"],[2,"y"]]', {}, "a b", TWO, None),
        ('[1,"x"]\n[2,"y"]\n', {"names": ["a", "b"]}, "a b", TWO, None),
        ('[["a"],["b"]]', {}, "column1", [("a",), ("b",)], "--header"),
        ("[null,1,2.5]", {}, "value", [(1.0,), (2.5,), (None,)], None),
        ('{"a":1,\n"b":"x"}', {}, "a b", TWO[:1], None),
        ('{"a":1,"b":[]}', {}, "a b", [(1, "[]")], "one row"),
        ('{"ann":{"age":3}}', {}, "key age", [("ann", 3)], "--orient"),
        ('{"a":1,"b":[1.10]}', {}, "a b", [(1, "[1.10]")], "one row"),
        (
            f'{{"type":"FeatureCollection","features":[{FEATURE}]}}',
            {},
            "properties_id n id geometry",
            [("p", 1, 7, '{"coordinates":[1.50,2]}')],
            None,
        ),
    ],
)
def test_shapes(files, small_blocks, content, options, names, rows, warning):
    report = files.load(content, "in.json", **options)
    assert report.schema.column_names == tuple(names.split())
    assert files.rows() == rows
    assert [warning in each for each in report.warnings] == [True] * bool(warning)


@pytest.mark.parametrize(
    ("content", "options", "line", "hint"),
    [
        ('[{"a":1},\n{"a":2}', {}, 2, "end of the file"),
        ('[{"a":1},\n\n{"a":2},]', {}, 3, "invalid JSON"),
        ('[{"a":1}]\nx', {}, 2, "invalid JSON"),
        ('[{"a":1},\n5]', {}, 2, "mix"),
        ("[[1,2],\n[3]]", {}, 2, "expected 2 elements"),
        ('[{"a":1},\n{"a":"x"}]', {"types": {"a": "int"}}, 2, "not a valid int32"),
        (f'{{"nodes":{RECORDS},"links":{RECORDS}}}', {}, None, "--records 'links'"),
        (f'{{"a":{RECORDS},"a":{RECORDS}}}', {}, 1, "twice"),
        (f'{{"a":{RECORDS}}}', {"records": "b"}, None, "keys there are: a"),
        ("[" * 100_000, {}, 1, "too deeply"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_errors(files, content, options, line, hint):
    error = files.error(content, "in.json", **options)
    assert error.line == line
    assert hint in str(error)


def test_tokens_across_chunk_boundaries(files, small_blocks):
    rng = random.Random(1)
    rows = [
        (n, "a" + "".join(rng.choices('\\"\n]é😀', k=rng.randint(0, 30))), rng.random()) for n in range(60)
    ]
    files.load(json.dumps({"rows": rows}, indent=1), "in.json")
    assert files.rows() == rows


def test_a_single_line_of_json_lines_is_one_row(files):
    files.load(f'{{"id":1,"items":{RECORDS}}}\n', "in.jsonl")
    assert files.rows() == [(1, RECORDS)]


@pytest.mark.parametrize("tail", ["", '{"v":"x"}\n'])
def test_numbers_keep_their_spelling_as_strings(files, small_blocks, tail):
    files.load('{"v":7}\n{"v":1.50}\n{"v":-0}\n' * 9 + tail, types={} if tail else {"v": "text"})
    assert {value for (value,) in files.rows()} - {"x"} == {"7", "1.50", "-0"}
