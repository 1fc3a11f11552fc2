"""Let small sums and counts share a word, which saves a merge per row and a cache miss per group."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from crescando.engine.columns.sort_keys import I64
from crescando.engine.scan.pipeline.program import Linear, Program
from crescando.engine.scan.pipeline.slots import Field

_WORD_BITS = 63


class Bits(NamedTuple):
    """The place of a total within the word that the field `carrier` has."""

    carrier: Field
    shift: int
    width: int


def pack(program: Program, fields: dict[Field, Linear], totals_max: Mapping[Field, int]) -> dict[Field, Bits]:
    """Combine the fields whose totals lie between 0 and a bound. `fields` keeps only their carriers."""
    places, by_numbers, n_used = dict[Field, Bits](), dict[Linear, Bits](), dict[Field, int]()
    for field, bound in totals_max.items():
        numbers, width = fields.pop(field), bound.bit_length()
        if numbers not in by_numbers:
            carrier = next((each for each, used in n_used.items() if used + width <= _WORD_BITS), field)
            shift = n_used.get(carrier, 0)
            by_numbers[numbers], n_used[carrier] = Bits(carrier, shift, width), shift + width
            is_first = carrier == field
            fields[carrier] = numbers if is_first else program.add(numbers.times(1 << shift), fields[carrier])
        places[field] = by_numbers[numbers]
    return places


def unpack(words: I64, place: Bits) -> I64:
    """Return the totals of one field."""
    totals = words >> place.shift
    totals &= (1 << place.width) - 1
    return totals
