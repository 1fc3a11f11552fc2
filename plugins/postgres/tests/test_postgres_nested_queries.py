"""Generated nested statements agree with PostgreSQL, on the paths of large tables."""

from collections import Counter
from unittest.mock import patch

import pytest
from postgres_nested_queries import FUNCTIONS, differences, setup

import crescando
from crescando.query.cut import edges
from crescando.query.logical.plan import SubqueryScan
from tests.scale import full_only, quick_cases, scaled
from tests.sql.paths import in_duckdb
from tests.thresholds import lowered_thresholds  # noqa: F401


@quick_cases("3")
@pytest.mark.parametrize("storages", [1, 3])
def test_results_agree(source, storages):
    seeds = range(storages * 100_000, storages * 100_000 + scaled(20, 2_000))
    with source.connect() as theirs, crescando.open(storages=storages) as store:
        for statement in setup():
            theirs.execute(statement)
            store.sql(statement)

        assert list(differences(store, theirs, seeds)) == []


def test_a_join_without_an_equality_follows_an_outer_join_with_a_subquery(source):
    """Unless the outer join has its own select list, DuckDB confuses its columns."""
    query = """SELECT n.v, p.v FROM notes n
        LEFT JOIN priced p ON p.id = (SELECT count(*) FROM children WHERE k = n.v)
        JOIN children c ON c.id < n.k"""
    with source.connect() as theirs, crescando.open() as store:
        for statement in setup():
            theirs.execute(statement)
            store.sql(statement)

        assert Counter(in_duckdb(store, query).rows()) == Counter(theirs.execute(query))


@pytest.fixture
def follower_differences(pair):
    pair.start(";".join([*setup(), FUNCTIONS]))
    pair.check("parents")
    with pair.source.connect() as theirs:
        yield lambda seeds: differences(pair.store, theirs, seeds, has_functions=True)


def test_results_agree_on_a_follower_with_functions(follower_differences):
    assert list(follower_differences(range(scaled(30, 2_000)))) == []


@full_only
def test_a_recursive_step_that_is_taken_for_its_start_is_found(follower_differences):
    keys_in = edges._Finder._keys_in

    def keys_of_start(finder, scan, term):
        if scan.is_working_table:
            scan = SubqueryScan(scan.fields, scan.query.root.operands[0], scan.positions)
        return keys_in(finder, scan, term)

    with patch.object(edges._Finder, "_keys_in", keys_of_start):
        assert next(follower_differences(range(300)), None)


@full_only
def test_a_planted_filter_of_the_preserved_side_is_found(follower_differences):
    with patch.object(edges, "_filtered_side", lambda operator: operator):
        assert next(follower_differences(range(10_000, 10_300)), None), (
            "keys restricted the preserved side unnoticed"
        )
