"""A function plug-in runs neither where validation cannot see it, nor on an event loop."""

import pytest

import crescando
from crescando.compute.functions import plugins
from crescando.compute.statement.shape import Apply, ColumnRef
from crescando.errors import CrescandoError
from crescando.query.execute.interpreter.expressions import _is_fast
from crescando.schema import DataType
from tests.client.test_scalar_functions import declared  # noqa: F401
from tests.stored_sql import stored_sql


def test_the_expression_for_an_element_cannot_name_a_plug_in():
    query = "SELECT array_any(CAST('{0}' AS BIGINT[]), ?)"
    with crescando.open() as store:
        assert stored_sql(store, query, ["$0 abs/1 $0 =/2"]).rows() == [(True,)]
        with pytest.raises(CrescandoError):
            stored_sql(store, query, [f"$0 {plugins.CURRENT['twice'].operator}/1 $0 =/2"]).rows()


def test_the_interpreter_takes_a_plug_in_for_slow():
    column = ColumnRef(0, DataType.INT64)
    assert not _is_fast(Apply(plugins.CURRENT["twice"].operator, (column,), DataType.INT64))
