"""Decode the parameters of a Bind message."""

from collections.abc import Callable
from functools import lru_cache
from operator import call
from typing import Any

from crescando_postgres import messages
from crescando_postgres.errors import PgError
from crescando_postgres.session.planner import diagnosis
from crescando_postgres.session.statements import Plan
from crescando_postgres.types.decoding import decoder

_cached_decoder = lru_cache(maxsize=256)(decoder)


def _new_decoders(oids: tuple[int, ...], formats: tuple[int, ...]) -> list[Callable[[bytes], Any]]:
    return list(map(_cached_decoder, oids, map(bool, formats)))


_cached_decoders = lru_cache(maxsize=1024)(_new_decoders)


def parameters_of(bind: messages.Bind, plan: Plan) -> tuple[Any, ...]:
    """Return the values for a plan's parameters."""
    _, statement, formats, values, _ = bind
    if (count := len(values)) != len(plan.parameter_oids):
        raise PgError(
            "08P01",
            f"bind message supplies {len(values)} parameters, "
            f'but prepared statement "{statement:.100}" requires {len(plan.parameter_oids)}',
        )
    decoders = (_cached_decoders if count <= 100 else _new_decoders)(plan.parameter_oids, formats)
    unread = iter(values)
    try:
        if None not in values:
            return tuple(map(call, decoders, unread))  # type: ignore[arg-type]
        return tuple([None if x is None else decode(x) for decode, x in zip(decoders, unread, strict=True)])
    except PgError as error:
        diagnosis(plan).explain_parameter(error, count - len(list(unread)) - 1)
        raise
