"""A function plug-in may change or keep its arguments and results."""

import numpy as np
import pyarrow as pa
import pytest

import crescando
from crescando import create_function
from crescando.catalog.datatypes.registry import TYPES
from tests.client.test_scalar_functions import declared  # noqa: F401
from tests.thresholds import lowered_thresholds  # noqa: F401

N = 40


def overwrite(value):
    """Destroy all that is mutable in an argument or a result."""
    if isinstance(value, pa.Array):
        for buffer in value.buffers():
            if buffer is not None and buffer.is_mutable:
                np.frombuffer(buffer, np.uint8).fill(0)
    elif isinstance(value, np.ndarray):
        if value.dtype == object:
            overwrite(value.tolist())
        value[:] = np.zeros(1, value.dtype)
    elif isinstance(value, list):
        for each in value:
            overwrite(each)
        value.clear()


@pytest.mark.parametrize(("engine", "execution"), [("scan", "auto"), ("scan", "duckdb"), ("kv", "auto")])
@pytest.mark.parametrize("accepts_null", [False, True])
def test_a_retry_receives_the_original_lists(engine, execution, accepts_null):
    def latest(lists, offsets):
        return [x.pop() + y.pop() for x, y in zip(lists, offsets, strict=True)]

    create_function("latest", latest, ["int64[]", "int64[]"], "int64", accepts_null=accepts_null)
    states = {n: [7, 2, n % 3] for n in range(N) if n != 20}
    call = "latest(p.states, '{50,0}')"
    with crescando.open(engine=engine) as store:
        store.sql("CREATE TABLE p (id int PRIMARY KEY, states bigint[])")
        store.table("p").insert([{"id": n, "states": states.get(n, [])} for n in range(N)]).result()
        store.sql("DELETE FROM p WHERE id = 20")  # A scan may still pass its list, on which the call fails.
        with store.subsession(execution=execution) as session:
            for source in ("p", "p JOIN p q USING (id)", "(SELECT *, rank() OVER (ORDER BY id) FROM p) p"):
                found = session.sql(f"SELECT id, {call} FROM {source} WHERE {call} < 3").rows()
                assert dict(found) == {n: n % 3 for n in states}
            session.sql(f"DELETE FROM p WHERE {call} = 2")
        assert dict(store.sql("SELECT * FROM p").rows()) == {n: x for n, x in states.items() if x[-1] != 2}


@pytest.mark.parametrize("arrays", ["numpy", "arrow"])
def test_no_type_shares_memory_with_the_store(arrays):
    kinds = [x for x, own in TYPES.items() if not (x.precision or own.element)]
    kinds += map(crescando.DataType, ["decimal(9,2)", "decimal(30,4)", "int64[]", "string[]", "date[]"])
    columns = [crescando.ColumnDef(f"c{n}", kind) for n, kind in enumerate(kinds)]
    key = crescando.ColumnDef("id", crescando.DataType.INT64, nullable=False)
    returned = []

    def second(destroyed, kept):
        overwrite(destroyed)
        returned.append(kept)
        return kept

    with crescando.open() as store, store.subsession(execution="duckdb") as duckdb:
        table = store.create_table(crescando.TableSchema("typed", (key, *columns), "id", primary_key=("id",)))
        row = {each.name: each.type.descriptor.sample for each in columns}
        table.insert([{"id": n} | row for n in range(N)]).result()
        for each in columns:
            create_function("echo", second, [each.type] * 2, each.type, arrays=arrays, replace=True)
            name = each.name
            [(value,)] = store.sql(f"SELECT {name} FROM typed WHERE id = 1").rows()
            for session, condition in ((store, ""), (store, ""), (store, "WHERE id = 1"), (duckdb, "")):
                answer = session.sql(f"SELECT echo({name}, {name}), {name} FROM typed {condition}")
                overwrite(returned)
                assert answer.rows() == [(value, value)] * (1 if condition else N), each.type
