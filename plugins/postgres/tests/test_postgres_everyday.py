"""Compares the types and functions of every family with PostgreSQL's, to the last character."""

import re
from dataclasses import replace
from functools import cache

import pytest
from postgres_everyday import FAMILIES, Family
from test_postgres_dialect import ours, referee  # noqa: F401

from crescando.engine.functions import FUNCTIONS, OVERLOADS
from crescando.sql.postgres import rules
from tests.scale import scaled

N_STATEMENTS = 20_000


@pytest.fixture(scope="module")
def family_of(ours, referee):  # noqa: F811
    @cache
    def created(name):
        family = Family(name)
        family.create(ours)
        family.create(referee)
        return family

    return created


@pytest.mark.parametrize("name", FAMILIES)
def test_statements_have_the_same_outcome(ours, referee, family_of, name):  # noqa: F811
    family, n_forms = family_of(name), sum(len(Family(each).forms) for each in FAMILIES)
    seeds = range(len(family.forms) * scaled(1, -(-N_STATEMENTS // n_forms)))
    assert not (found := list(family.differences(ours, referee, seeds))), "\n".join(found[:20])


def test_a_planted_bug_is_found(ours, referee, family_of, monkeypatch):  # noqa: F811
    family = family_of("equality")
    monkeypatch.setattr(family, "forms", ["reverse(<numeric>::text)"])
    monkeypatch.setitem(FUNCTIONS, "reverse", replace(FUNCTIONS["reverse"], scalar=str))
    assert list(family.differences(ours, referee, range(10)))


def test_every_function_is_compared():
    words = set(re.findall(r"\w+", " ".join(x for each in FAMILIES for x in Family(each).forms).lower()))
    names = {each for each in (*OVERLOADS, *rules.CALLS, *rules.SETS) if re.fullmatch(r"[a-z]\w*", each)}
    assert not sorted(names - words - {"cast"})
