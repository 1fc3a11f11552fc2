"""Refuse statements on followed tables until their first copy is complete, on every server of the store."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import crescando
from crescando import mirror
from crescando_postgres.errors import PgError


def is_copying(store: crescando.Session) -> bool:
    """Return whether the cached catalog has a publication without a complete copy."""
    return mirror.is_copying(store.schemas())


@contextmanager
def awaiting_copy(catalog: Mapping[str, crescando.TableSchema]) -> Iterator[None]:
    """Turn the error for an unknown name into 57P03, since the tables are hidden until they are complete."""
    try:
        yield
    except PgError as error:
        if error.sqlstate in ("42P01", "3F000") and mirror.is_copying(catalog):
            hint = "Try again later. The view crescando_followers shows the progress."
            raise PgError(
                "57P03", "the first copy of the source database is not complete", hint=hint
            ) from None
        raise
