"""Frames of every kind and type come back from a store unchanged, or are rejected by column."""

import datetime as dt
import math
import random
import re
from decimal import Decimal
from importlib.metadata import distribution

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import crescando
from crescando import agg
from crescando.client.data.intake import convert_rows
from crescando.compute.expressions.python_values import python_values
from crescando.errors import TypeMismatchError
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.tools.demo.flights import DATA_FILE, DISTRIBUTION, KEY
from tests.scale import full_only, quick_cases, quick_cover


@pytest.fixture(scope="module")
def store():
    with crescando.open(timeout_s=120) as opened:
        yield opened


def integers(low, high):
    return lambda rng: rng.choice([low, high, 0, rng.randint(low, high)])


def floats(rng):
    return rng.choice([math.inf, -math.inf, 0.0, rng.randint(-9999, 9999) / 8])


def strings(rng):
    return "".join(rng.choices(["a", "é", "🜚", " ", "'", "NaN"], k=rng.randrange(20)))


def dates(rng):
    return dt.date.fromordinal(integers(0, dt.date.max.toordinal() - 1)(rng) + 1)


def moments(step, zone=None):
    epoch = dt.datetime(1970, 1, 1, tzinfo=zone)
    return lambda rng: epoch + dt.timedelta(microseconds=rng.randint(-(2**50), 2**50) // step * step)


def decimals(digits, scale):
    return lambda rng: Decimal(integers(1 - 10**digits, 10**digits - 1)(rng)).scaleb(-scale)


SUPPORTED = {
    pa.null(): lambda rng: None,
    pa.bool_(): lambda rng: rng.random() < 0.5,
    **{pa.type_for_alias(f"int{n}"): integers(-(2 ** (n - 1)), 2 ** (n - 1) - 1) for n in (8, 16, 32, 64)},
    **{pa.type_for_alias(f"uint{n}"): integers(0, 2 ** min(n, 63) - 1) for n in (8, 16, 32, 64)},
    pa.float32(): floats,
    pa.float64(): floats,
    pa.string(): strings,
    pa.large_string(): strings,
    pa.binary(): lambda rng: rng.randbytes(rng.randrange(20)),
    pa.date32(): dates,
    pa.timestamp("s"): moments(10**6),
    pa.timestamp("ns"): moments(1),
    pa.timestamp("ms", "Asia/Tokyo"): moments(1000, dt.UTC),
    pa.timestamp("us", "UTC"): moments(1, dt.UTC),
    pa.decimal128(7, 2): decimals(7, 2),
    pa.decimal128(18, 18): decimals(18, 18),
    pa.decimal128(38, 18): decimals(18, 4),
}
UNSUPPORTED = {
    pa.uint64(): 2**63,
    pa.list_(pa.list_(pa.int64())): [[1]],
}
NAMES = ["v", "First Name ", "Sepal.Length", "", 'a"b', "größe", "<b>", "select, ", "old."]


def each_column(convert, build=dict):
    return lambda table: build({name: convert(table[name].combine_chunks()) for name in table.column_names})


def series(array):
    # pandas would round integers with NULL to floats before the store sees them.
    if pa.types.is_integer(array.type) and array.null_count:
        return pd.Series(array.to_pylist(), dtype=str(array.type).title().replace("Ui", "UI"))
    return array.to_pandas()


def masked(array):
    if not (pa.types.is_integer(array.type) or pa.types.is_floating(array.type)):
        return np.fromiter(array.to_pylist(), object)
    return np.ma.MaskedArray(array.fill_null(0).to_numpy(), array.is_null().to_pylist())


def encoded(array):
    if pa.types.is_nested(array.type):
        return array
    return pa.chunked_array([array[:1].dictionary_encode(), array[1:].dictionary_encode()])


def categorical(array):
    return series(array) if pa.types.is_nested(array.type) else series(array).astype("category")


CONTAINERS = {
    "dicts": pa.Table.to_pylist,
    "lists": pa.Table.to_pydict,
    "numpy": each_column(masked),
    "arrow": lambda table: table,
    "arrow slices": each_column(
        lambda array: pa.concat_arrays([array, array])[len(array) :], pa.record_batch
    ),
    "arrow dictionaries": each_column(encoded, pa.table),
    "arrow views": lambda table: pa.table(pl.from_arrow(table)),
    "polars": pl.from_arrow,
    "pandas": each_column(series, pd.DataFrame),
    "pandas index": each_column(series, lambda columns: pd.DataFrame(columns).set_index("k")),
    "pandas objects": each_column(lambda array: pd.Series(array.to_pylist(), dtype=object), pd.DataFrame),
    "pandas categoricals": each_column(categorical, pd.DataFrame),
    "pandas arrow": lambda table: table.to_pandas(types_mapper=pd.ArrowDtype),
}


def random_table(rng, n):
    columns = {"k": pa.array(range(n))}
    for place, (kind, draw) in enumerate(SUPPORTED.items()):
        nulls = rng.choice([0, 0, 0.3, 0.3, 1])
        values = [None if rng.random() < nulls else draw(rng) for _ in range(n)]
        columns[f"{rng.choice(NAMES)}{place}"] = pa.array(values, kind)
    return pa.table(columns)


def write(store, name, rows, way, **options):
    if way == "transaction":
        with store.write_batch() as block:
            block.table(name).insert(rows, **options)
        block.handle.result()
    elif way == "load":
        with store.begin_load(name, job=name) as load, store.stage(load.ticket, 0, 0) as part:
            part.write(rows, **options)
            load.commit([part.finish()])
    else:
        getattr(store.table(name), way)(rows, **options).result()


WAYS = ["insert", "upsert", "transaction", "load"]


@quick_cover
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("container", CONTAINERS)
def test_random_frame_round_trips(store, container, way):
    name = f"{container} {way}".replace(" ", "_")
    rng = random.Random(name)
    original = random_table(rng, rng.choice([1, 9, 70]))
    rows = CONTAINERS[container](original)
    table = store.create_table(name, like=rows, primary_key="k")

    write(store, name, rows, way)
    answer = table.select(order_by="k")
    assert answer.dicts() == original.to_pylist()

    # Every output is a valid input, including plain tuples and streams.
    stream = answer.to_arrow().to_reader()
    for output in (answer, answer.rows(), answer.to_numpy(), answer.to_pandas(), answer.to_polars(), stream):
        columns = convert_rows(table.schema, output).columns
        assert list(map(python_values, columns)) == list(map(answer.column, answer.names))


@pytest.mark.parametrize("container", CONTAINERS)
def test_unsupported_column_is_rejected_by_name(container):
    rng = random.Random(container)
    for kind, value in UNSUPPORTED.items():
        name = f"{rng.choice(NAMES)}bad"
        rows = CONTAINERS[container](random_table(rng, 2).append_column(name, pa.array([None, value], kind)))
        with pytest.raises(TypeMismatchError, match=re.escape(repr(name))):
            convert_rows(crescando.schema_from("t", rows, primary_key="k"), rows)


def comparable(value):
    return dt.datetime.combine(value, dt.time()) if type(value) is dt.date else value


@quick_cases(every=3)
@pytest.mark.parametrize("container", CONTAINERS)
def test_any_type_into_any_column_is_exact_or_rejected_by_name(container):
    rng, n_accepted = random.Random(container), 0
    for kind, draw in SUPPORTED.items():
        values = [draw(rng), None, draw(rng)]
        rows = CONTAINERS[container](pa.table({"k": [0, 1, 2], "v": pa.array(values, kind)}))
        for target in (*DataType, DataType.decimal(5, 1), DataType.decimal(18, 4)):
            schema = TableSchema("t", (ColumnDef("k", DataType.INT8, False), ColumnDef("v", target)), "k")
            try:
                outcome = python_values(convert_rows(schema, rows).columns[1])
            except TypeMismatchError as error:
                outcome = str(error)
            if isinstance(outcome, str):
                assert "column 'v'" in outcome
            else:
                assert list(map(comparable, outcome)) == list(map(comparable, values)), (kind, target)
                n_accepted += 1
    assert n_accepted > 2 * len(SUPPORTED)


@pytest.mark.parametrize("way", WAYS)
def test_every_write_can_keep_nan(store, way):
    frame = pd.DataFrame({"k": [1], "v": [math.nan]})
    table = store.create_table(f"nan_{way}", like=frame, primary_key="k")

    write(store, table.name, frame, way, nan_is_null=False)

    assert math.isnan(table.select().column("v")[0])


@full_only
def test_flights_from_read_csv(store):
    frame = pd.read_csv(distribution(DISTRIBUTION).locate_file(DATA_FILE))
    flights = store.create_table("flights", like=frame, primary_key=KEY)

    flights.insert(frame).result()

    assert flights.count("dep_delay > 60") == 26_581
    assert flights.count("dep_delay IS NULL") == 8_255
    assert round(flights.aggregate(mean=agg.avg("dep_delay")).rows()[0][0], 2) == 12.64
