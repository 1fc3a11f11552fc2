"""Find primary keys that a table stores more than once.

A changed partitioner plug-in can put a key in two key ranges, which no single replica can notice. This reads
the keys of a snapshot and keeps only their hashes. A second pass compares the keys whose hashes repeat.
"""

from collections import Counter
from collections.abc import Iterator
from typing import Any

import numpy as np

from crescando.client.bulk.pin import Pinned, read_pinned
from crescando.client.data.answer import Answer
from crescando.client.futures.waiting import Deadline
from crescando.compute.statement.shape import Column
from crescando.engine.row_hashes import U64, hash_columns
from crescando.errors import DeadlineError
from crescando.expressions.expression import col

CONFIRMED_MAX = 10_000
"""The repeated hashes whose keys are compared. Any further ones count as duplicates."""


def duplicate_keys(pinned: Pinned, table: str, deadline: Deadline) -> tuple[int, tuple[Any, ...]]:
    """Return how many keys occur more than once, and one of them."""
    hashes = np.concatenate([np.zeros(0, np.uint64), *map(_hashes, _pages(pinned, table, deadline))])
    hashes.sort()
    repeated = np.unique(hashes[1:][hashes[1:] == hashes[:-1]])
    if not len(repeated):
        return 0, ()
    counts, example = Counter[tuple[Any, ...]](), tuple[Any, ...]()
    for page in _pages(pinned, table, deadline):
        is_suspect = np.isin(_hashes(page), repeated[:CONFIRMED_MAX])
        columns = [each.keep(is_suspect) for each in page._columns]
        keys = zip(*(each.to_list() for each in columns), strict=True)
        for row, key in zip(is_suspect.nonzero()[0].tolist(), keys, strict=True):
            counts[key] += 1
            if counts[key] > 1 and not example:
                example = tuple(page.rows()[row])
    return sum(n > 1 for n in counts.values()) + len(repeated[CONFIRMED_MAX:]), example


def _pages(pinned: Pinned, table: str, deadline: Deadline) -> Iterator[Answer]:
    key = [col(name) for name in pinned.ticket.schema(table).declared_key]
    for part in pinned.parts(table):
        for page in filter(len, read_pinned(pinned._dispatcher, pinned.ticket, part, key, None, (), None)):
            if not deadline.left_s():
                raise DeadlineError("the time ran out; raise the timeout")
            yield page


def _hashes(page: Answer) -> U64:
    # -0.0 is the same key as 0.0.
    columns = (Column(x.type, x.values + 0.0) if x.type.is_float else x for x in page._columns)
    return hash_columns(tuple(columns), seed=0)
