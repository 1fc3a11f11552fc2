"""``random()`` and ``gen_random_uuid()``, which draw a new value for each row.

A call becomes a hash of the row's identity and of seeds. Like the time, the seeds are parameters that the
client fills at each execution, so all replicas and every replay compute the same values.
Queries draw in DuckDB instead, because the rows of joins and groups have no such identity.
"""

import os
from collections.abc import Sequence
from random import Random

from crescando.expressions.expression import Call, Expr, call, col, with_children

DRAWS = {"random": ("fraction_of_hash", 1), "gen_random_uuid": ("uuid_of_hashes", 2)}
"""The operator that computes each function, and its number of hashes."""


def new_seed(_now: object = None) -> int:
    """Return an unpredictable int64. As the conversion of a slot, it replaces the time."""
    return int.from_bytes(os.urandom(8), signed=True)


def with_fixed_draws(expression: Expr, seed: int, row_key: Sequence[str]) -> Expr:
    """Replace the calls with hashes of these columns, so that every execution draws the same values."""
    seeds, drawn = Random(seed), dict[int, Expr]()

    def fixed(part: Expr) -> Expr:
        if not isinstance(part, Call) or part.op not in DRAWS:
            return with_children(part, fixed)
        if id(part) not in drawn:  # The subject of CASE occurs in every condition.
            op, n_hashes = DRAWS[part.op]
            hashes = [call("hash_row", seeds.getrandbits(63), *map(col, row_key)) for _ in range(n_hashes)]
            drawn[id(part)] = call(op, *hashes)
        return drawn[id(part)]

    return fixed(expression) if has_draws(expression) else expression


def has_draws(expression: Expr) -> bool:
    """Return whether an expression contains one of `DRAWS`."""
    is_call = isinstance(expression, Call) and expression.op in DRAWS
    return is_call or any(map(has_draws, expression.children()))
