"""Merge the rows of an upsert that ignores NULLs and has a key more than once.

Storage keeps the last row of a key, in which a worker has replaced each NULL with the stored value. If an
earlier row of the load has a value there, the driver appends a merged row, which storage then keeps instead.
"""

import numpy as np

from crescando.client.bulk.load_plan import WAS_NULL, LoadPlan, RowChecks
from crescando.client.bulk.rows import Rows
from crescando.client.execution.generated import generated_columns


def merged_rows(plan: LoadPlan, loaded: Rows) -> Rows | None:
    """Return any rows to append to `loaded`, which is in load order. They have all staged columns."""
    if not plan.coalesced:
        return None
    last, groups = loaded.only(plan.table.declared_key).groups()
    if len(last) == len(loaded):
        return None
    np.maximum.at(last, groups, np.arange(len(loaded)))
    columns, differs = dict(loaded.take(last).columns), np.zeros(len(last), np.bool_)
    for name in plan.coalesced:
        with_value = (~loaded.columns[WAS_NULL + name].values).nonzero()[0]
        source = np.full(len(last), -1)
        np.maximum.at(source, groups[with_value], with_value)
        source = np.where(source < 0, last, source)
        columns.update(loaded.only([name, WAS_NULL + name]).take(source).columns)
        differs |= source != last
    if not differs.any():
        return None
    merged = Rows(columns).keep(differs)
    merged = Rows({**merged.columns, **generated_columns(plan.formulas, merged.columns, len(merged))})
    RowChecks(plan.table, plan.worker_checks).verify(merged)
    return merged
