"""Every kind of write stores a constant that needs more than 64 bits."""

from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import pytest

import crescando
from crescando.errors import CrescandoError
from tests.scale import quick_cases

WRITES = [
    "UPDATE t SET v = {c} WHERE id = 1",
    "UPDATE t SET v = {c}",
    "UPDATE t SET v = {c} WHERE id > 0 RETURNING v",
    "UPDATE t SET v = v + {c} WHERE id = 1",
    "UPDATE t SET v = CASE WHEN id = 1 THEN {c} ELSE v END",
    "UPDATE t SET v = greatest(v + {c}, {c})",
    "UPDATE t SET v = {c} FROM one WHERE one.id = t.id",
    "UPDATE t SET id = 2, v = {c}",
    "INSERT INTO t VALUES (1, NULL) ON CONFLICT (id) DO UPDATE SET v = {c}",
    "INSERT INTO t VALUES (1, {c}) ON CONFLICT (id) DO UPDATE SET v = excluded.v",
    "BEGIN; UPDATE t SET v = {c} WHERE id = 1; COMMIT",
    "DELETE FROM t; INSERT INTO t VALUES (1, {c})",
]


@pytest.fixture(scope="module")
def store() -> Iterator[crescando.Store[Any]]:
    with crescando.open(timeout_s=120) as opened:
        opened.sql("CREATE TABLE one (id int PRIMARY KEY)")
        opened.sql("INSERT INTO one VALUES (1)")
        yield opened


def create(store: crescando.Store[Any], kind: str) -> None:
    store.sql("DROP TABLE IF EXISTS t")
    store.sql(f"CREATE TABLE t (id int PRIMARY KEY, v {kind})")
    store.sql("INSERT INTO t VALUES (1, 0)")


@quick_cases(every=3)
@pytest.mark.parametrize(
    ("kind", "constant"),
    [
        ("numeric(38,0)", "25000000000000000000"),
        ("numeric(38,0)", "-9223372036854775809"),
        ("numeric(38,0)", "9" * 38),
        ("numeric(30,4)", "25000000000000000000.5"),
        ("numeric(38,20)", "0.12345678901234567891"),
    ],
)
def test_a_write_stores_the_constant(store: crescando.Store[Any], kind: str, constant: str) -> None:
    create(store, kind)
    for write in WRITES:
        store.sql("UPDATE t SET id = 1, v = 0")
        for statement in write.format(c=constant).split(";"):
            store.sql(statement)
        assert store.sql("SELECT v FROM t").rows() == [(Decimal(constant),)], write


def test_a_constant_is_rounded_to_the_scale_and_checked_for_the_precision(
    store: crescando.Store[Any],
) -> None:
    create(store, "numeric(21,0)")
    store.sql("UPDATE t SET v = 25000000000000000000.5")
    with pytest.raises(CrescandoError) as caught:
        store.sql("UPDATE t SET v = 2500000000000000000000")
    assert caught.value.sqlstate == "22003"
    assert store.sql("SELECT v FROM t").rows() == [(25 * 10**18 + 1,)]


def test_the_plan_for_a_whole_parameter_rounds_a_later_fraction(store: crescando.Store[Any]) -> None:
    create(store, "numeric(38,0)")
    add = "UPDATE t SET v = v + CAST(? AS numeric)"
    store.sql(add, (Decimal(25 * 10**18),))
    store.sql(add, (Decimal("25000000000000000000.5"),))
    assert store.sql("SELECT v FROM t").rows() == [(50 * 10**18 + 1,)]
