"""The limits of JSON, and documents that the Python API stored unchecked."""

import inspect
import itertools
import sys

import pytest

import crescando
from crescando.catalog.datatypes import json
from crescando.catalog.datatypes.registry import DataError
from crescando.compute.functions import FUNCTIONS, json_comparison
from crescando.compute.statement.functions import Cause
from crescando.expressions.values.columns import string_column

DEEPEST = '[{"a": ' * (json.DEPTH_MAX // 2) + "1" + "}]" * (json.DEPTH_MAX // 2)
DOCUMENTS = [
    "",
    " ",
    "{",
    "1x",
    '"',
    "[1,]",
    '["\\ud800"]',
    '{"\\u0000": 1}',
    "9" * 5_000,
    "[1e9999999999]",
    "0e999999999",
    DEEPEST,
    "[" * 5_000,
]
N_FRAMES = 300


@pytest.mark.parametrize("name", [each for each in FUNCTIONS if each.startswith("json")])
def test_a_function_takes_any_string_within_a_small_stack(name):
    samples = {"string": DOCUMENTS, "int32": [0, -(1 << 63)], "bool": [True]}
    paths = [[], ["0", "a"], [None], ["", "9" * 5_000]]
    samples["string[]"] = list(map(crescando.DataType("string[]").descriptor.pack, paths))
    limit = sys.getrecursionlimit()
    sys.setrecursionlimit(len(inspect.stack(0)) + N_FRAMES)
    try:
        for kinds, result in FUNCTIONS[name].signatures:
            call = FUNCTIONS[name].on_values(kinds)
            for arguments in itertools.product(*(samples[each.value] for each in kinds)):
                assert isinstance(call(*arguments), result.descriptor.stored | Cause | None)
    finally:
        sys.setrecursionlimit(limit)


@pytest.mark.parametrize("read", [json.checked, json.normalized, json.top_level, json.limited])
def test_depth_is_limited_and_ignores_strings(read):
    assert read(DEEPEST)
    assert read('["\\\\", "\\"' + "[" * 999 + '"]')
    with pytest.raises(DataError) as raised:
        read(f'["]]\\\\", {DEEPEST}]')
    assert Cause.of(raised.value) is Cause.DEEP_JSON


def test_length_and_containment_are_limited(monkeypatch):
    monkeypatch.setattr(json, "LENGTH_MAX", 3_000)
    monkeypatch.setattr(json_comparison, "COMPARISONS_MAX", 1_000)
    document = str([[n] for n in range(300)])
    for name in ("jsonb_concat", "jsonb_contains"):
        call = FUNCTIONS[name].on_values(FUNCTIONS[name].argument_types)
        assert not isinstance(call(document, "[]"), Cause)
        assert call(document, document) is Cause.TOO_LARGE


def test_an_unchecked_document_is_normalized_or_reported():
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id integer PRIMARY KEY, doc jsonb)")
        # A `Column` is stored as it is, as in the restore of an old backup.
        documents = string_column(crescando.DataType.STRING, ['{"a":0, "a":{"z":1e1,"y":2}}', "{"], None)
        store.table("t").insert({"id": [1, 2], "doc": documents}).result()
        query = """SELECT doc ->> 'a', doc = '{"a": {"y": 2.0, "z": 10}}' FROM t WHERE id = $1"""
        assert store.sql(query, [1]).rows() == [('{"y": 2, "z": 10}', True)]
        with pytest.raises(crescando.errors.CrescandoError, match="invalid input syntax for type json"):
            store.sql(query, [2])
        for path in ("doc @? '$.a'", "jsonb_path_query(doc, '$.a')"):
            with pytest.raises(crescando.errors.CrescandoError, match="SQL/JSON path"):
                store.sql(f"SELECT {path} FROM t")
