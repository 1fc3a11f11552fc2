"""Errors for common mistakes name a fix, and the fix works."""

import pickle

import pandas as pd
import pytest

from crescando import Session, agg, col
from crescando.errors import PredicateError, StatementError, TypeMismatchError, UnknownColumnError
from tests.client.backend import EngineBackend

FRAME = pd.DataFrame({"id": [1], "s": ["a"], "Dep Delay": [2], "end": [2], "a.b": [2]})


@pytest.fixture
def table():
    table = Session(EngineBackend(), atomic_statements=False).create_table("t", like=FRAME, primary_key="id")
    table.insert(FRAME).result()
    return table


@pytest.mark.parametrize("name", ["Dep Delay", "end", "a.b"])
@pytest.mark.parametrize(
    "run",
    [
        lambda table, name: table.count(f"{name}>1"),
        lambda table, name: table.select(f"id, {name}+1"),
        lambda table, name: table.select(order_by=f"{name}+1 desc"),
        lambda table, name: table.aggregate(n=agg.sum(f"{name}+1")),
        lambda table, name: table.update(None, f"{name} = {name}+1").result().affected,
    ],
    ids=["where", "columns", "order_by", "aggregate", "set"],
)
def test_a_column_that_needs_quotes(table, run, name):
    with pytest.raises(PredicateError, match=f'double-quote it: "{name}"'):
        run(table, name)
    assert run(table, f'"{name}"')


@pytest.mark.parametrize(
    "where", ["id >", '"Dep Delay" >', "s = 'a.b' AND", "weekend >", "case when id = 1 then 1 end >"]
)
def test_other_syntax_errors_do_not_suggest_quotes(table, where):
    with pytest.raises(PredicateError) as caught:
        table.count(where)
    assert "double-quote" not in str(caught.value)


def test_a_string_in_double_quotes(table):
    with pytest.raises(UnknownColumnError, match="single quotes: 'a'") as caught:
        table.count('s="a"')
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)
    assert table.count("s='a'") == 1
    with pytest.raises(UnknownColumnError, match=r"no column 'zzz'$"):
        table.count(col("s") == col("zzz"))


@pytest.mark.parametrize(("marker", "params"), [("?", ([1, 2],)), (":ids", {"ids": [1, 2]})])
def test_a_list_bound_inside_parentheses(table, marker, params):
    with pytest.raises(StatementError) as caught:
        table.count(f"id IN ({marker})", params)
    assert "write IN ? or IN :name without parentheses" in str(caught.value)
    assert table.count(f"id IN {marker}", params) == 1


@pytest.mark.parametrize("index", [False, True])
def test_fields_renamed_by_itertuples(table, index):
    with pytest.raises(UnknownColumnError, match="index=False, name=None"):
        table.upsert(FRAME.itertuples(index=index))
    assert table.upsert(FRAME.itertuples(index=False, name=None)).result().affected == 1


def test_a_series_as_a_row(table):
    with pytest.raises(TypeMismatchError, match=r"\.to_dict\(\)"):
        table.upsert(FRAME.iloc[0])
    assert table.upsert(FRAME.iloc[0].to_dict()).result().affected == 1


def test_nan_among_strings(table):
    values = pd.Series(["a", float("nan")])
    with pytest.raises(TypeMismatchError, match=r"\.dropna\(\)"):
        table.count(col("s").isin(values))
    assert table.count(col("s").isin(values.dropna())) == 1


def test_counts_and_type_names_are_grammatical(table):
    assert "1 row at" in repr(table.select())
    with pytest.raises(TypeMismatchError, match="row 0 has type int,"):
        table.insert([1])
