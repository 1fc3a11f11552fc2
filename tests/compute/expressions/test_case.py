"""Strings are converted as Python 3.11 converts them, under every interpreter."""

import hashlib
import re
import sys
import unicodedata
from itertools import product
from pathlib import Path

import pytest

import crescando
from crescando.compute.expressions import case, case_tables
from crescando.errors import ReadFailedError, TypeMismatchError
from tests.compute.expressions import case_tables as generator
from tests.scale import full_only
from tests.sql.paths import BOTH_PATHS
from tests.stored_sql import stored_sql

EVERY = "".join(chr(point) for point in range(sys.maxunicode + 1) if not 0xD800 <= point < 0xE000)

on_unicode_14 = pytest.mark.skipif(
    unicodedata.unidata_version != generator.UNICODE, reason="the interpreter has other case tables"
)


def in_context(characters):
    return " ".join(f"{each}Σ a{each}Σ aΣ{each} aΣ{each}a" for each in characters)


@full_only
@on_unicode_14
def test_the_tables_are_those_that_the_generator_prints():
    assert Path(case_tables.__file__).read_text() == generator.source()


def test_every_code_point_is_converted_as_in_unicode_14():
    """The digests are those of `str.upper` and `str.lower` in Python 3.11."""
    contexts = in_context(EVERY[:0x20000] + EVERY[0xDF000:0xE0000])
    results = case.upper(EVERY), case.lower(EVERY), case.lower(contexts)

    assert [hashlib.sha256(each.encode()).hexdigest()[:16] for each in results] == [
        "61a79e5ccd3ab390",
        "958a7ea6410864d6",
        "4e4cae745a85e909",
    ]


def test_a_sigma_is_final_after_a_letter_unless_another_follows():
    # All these characters have the same properties in every version of Unicode.
    for length in range(1, 6):
        for string in map("".join, product("Σa' \u02b0\u0130", repeat=length)):
            assert case.lower(string) == string.lower()


@full_only
@on_unicode_14
def test_folding_equates_the_letters_that_a_regular_expression_does():
    letters = "".join(each for each in EVERY if each.upper() != each or each.lower() != each)
    folded, classes = case.fold(letters), {}
    for letter, key in zip(letters, folded, strict=True):
        classes.setdefault(key, []).append(letter)

    for letter, key in zip(letters, folded, strict=True):
        assert re.findall(f"(?i){letter}", letters) == classes[key]
    others = EVERY.translate(dict.fromkeys(map(ord, letters)))
    assert case.fold(others) == others
    assert set(folded) <= set(letters)


@pytest.mark.parametrize("engine", ["scan", "kv"])
@pytest.mark.parametrize("run", BOTH_PATHS)
def test_letters_that_gained_a_case_after_unicode_14_keep_none(engine, run):
    small, capital = "\u0264", "\ua7cb"
    with crescando.open(engine=engine, timeout_s=120) as store:
        store.sql("CREATE TABLE t (id INT PRIMARY KEY, s TEXT)")
        store.sql("INSERT INTO t VALUES (1, ?), (2, ?)", (f"ß{small}", f"ÄΣ{capital}"))
        found = run(store, "SELECT upper(s), lower(s), s ILIKE ? FROM t ORDER BY id", (f"%{small}",))

        assert found.rows() == [(f"SS{small}", f"ß{small}", True), (f"ÄΣ{capital}", f"äς{capital}", False)]


def test_the_hour_24_is_rejected_although_later_interpreters_parse_it():
    with crescando.open(timeout_s=120) as store:
        store.sql("CREATE TABLE t (s TEXT PRIMARY KEY, moment DATETIME)")
        store.sql("INSERT INTO t VALUES ('2024-01-31 24:00:00', NULL)")

        with pytest.raises(ReadFailedError):
            stored_sql(store, "SELECT CAST(s AS DATETIME) FROM t")
        with pytest.raises(TypeMismatchError):
            store.table("t").update(None, "moment = '2024-01-31 24:00:00'").result()

        # PostgreSQL's input function accepts it.
        assert store.sql("SELECT s::timestamp::text FROM t").rows() == [("2024-02-01 00:00:00",)]
