"""The unique keys by which an insert finds the rows that it conflicts with."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Arbiters:
    """The attribute `arbiters` of an insert's `Rebindable`, if the engine's primary key check is not enough.

    A proposed row that equals another row in one of `keys` is skipped, or `replaces` that row.
    """

    keys: tuple[tuple[str, ...], ...]
    replaces: bool = False
