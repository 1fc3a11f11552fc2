"""The table API finds a table or an inserted column in another case, since SQL folds unquoted names."""

import pandas as pd
import pyarrow as pa
import pytest

import crescando
from crescando.errors import StatementError, TypeMismatchError, UnknownColumnError


@pytest.fixture(scope="module")
def shared():
    with crescando.open() as opened:
        yield opened


@pytest.fixture
def store(shared):
    shared.sql('DROP TABLE IF EXISTS orders, "ORDERS"')
    shared.sql("CREATE TABLE Orders (Id int PRIMARY KEY, Cents int, Tags int[])")
    return shared


def test_calls_find_a_table(store):
    assert store.table("Orders").name == "orders"
    with store.begin() as transaction:
        transaction.table("Orders").insert({"Id": 1})
    with store.pin("Orders") as pinned:
        assert pinned.table("Orders").count() == 1
    store.begin_load("Orders", job="job", columns=["Id", "Cents"]).abort()
    store.rename_table("Orders", "Sales")
    store.drop_table("sales")
    assert store.tables() == ()


def test_an_exact_name_comes_first(store):
    store.sql('CREATE TABLE "ORDERS" (id int PRIMARY KEY, ab int, "AB" int)')
    table = store.table("ORDERS")
    table.insert({"ID": 1, "AB": 2}).result()
    assert table.select().rows() == [(1, None, 2)]
    with pytest.raises(UnknownColumnError):
        table.insert({"id": 2, "Ab": 2})
    with pytest.raises(StatementError, match="use the exact case"):
        store.drop_table("Orders")


@pytest.mark.parametrize(
    "rows",
    [
        lambda n: {"Cents": 5, "Id": n},
        lambda n: {"Id": n, "Cents": 5, "Tags": [1, 2]},
        lambda n: [{"ID": n, "cents": 5}],
        lambda n: pa.table({"Id": [n], "Cents": [5]}),
        lambda n: pd.DataFrame({"Id": [n], "Cents": [5]}).set_index("Id"),
        lambda n: pd.DataFrame({"id": [n], "Cents": [5]}, pd.Index([9], name="Id")),
    ],
)
def test_inserted_columns(store, rows):
    table = store.table("Orders")
    for n in (1, 2):  # The second row takes the cached plan.
        table.insert(rows(n)).result()
    table.upsert(rows(2)).result()
    assert table.select("id, cents", order_by="id").rows() == [(1, 5), (2, 5)]


def test_two_spellings_of_a_column_are_refused(store):
    with pytest.raises(TypeMismatchError, match="spells column 'cents' in two ways"):
        store.table("orders").insert({"id": 1, "cents": 1, "Cents": 2})


def test_columns_are_renamed_and_dropped(store):
    table = store.table("Orders")
    table.rename_column("Cents", "total")
    table.drop_column("Tags")
    assert table.schema.column_names == ("id", "total")
