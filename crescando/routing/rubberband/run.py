"""Route a run of consecutive reads and writes with a few NumPy calls.

`Rubberband.route` calls this. It only groups the messages, so that `Cover` is asked once per group; the
result equals that of routing them one by one. Most messages touch a single key range and are grouped
arithmetically. The others are grouped by the bit mask of their ranges. Short runs are grouped in a Python
loop.
"""

from itertools import pairwise, starmap
from operator import gt
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.routing.base import Refusal, Route, Routes
from crescando.routing.batch import Submission
from crescando.routing.catalog import Catalog
from crescando.routing.rubberband.cover import Cover
from crescando.types import REFERENCE_POSITION, MessageKind

I64 = NDArray[np.int64]
Bool = NDArray[np.bool_]

_READ = int(MessageKind.READ)
_DATA = bytes((MessageKind.READ, MessageKind.WRITE))

ROWS_MAX = 4096
"""Maximum number of messages whose masks are built at once, which bounds temporary memory."""

SHORT_RUN = 48
"""Up to this length, a loop costs less than the fixed overhead of the NumPy calls."""

MALFORMED = "a data message must name at least one ring range, and no empty range"


def route_run(cover: Cover, catalog: Catalog, batch: Submission, start: int, stop: int) -> Routes:
    """Route the data messages ``start:stop`` of a member client. Every returned route is used.

    Raises `ValueError` if one of them is not a data message.
    """
    unknown = _unknown_tables(catalog, batch.table[start:stop])
    if not unknown:
        known = cover.cached_run(batch, start, stop)
        if known is not None:
            return known
    kinds = batch.kind[start:stop]
    if kinds.tobytes().strip(_DATA):
        raise ValueError("only data messages can be routed in batches")
    if not unknown and (common := _common_route(cover, batch, start, stop)) is not None:
        return Routes(np.zeros(stop - start, np.int64), (common,))
    if stop - start <= SHORT_RUN and not unknown:
        found = _route_short(cover, batch, start, stop)
        cover.cache_run(batch, start, stop, found)
        return found
    is_point, range_id = _points(cover, batch, start, stop)
    # A single-range message's code combines its range with 0 for a write, or 1 + the replica choice for a
    # read.
    n_codes = cover.ring.promised + 1
    code = range_id * n_codes
    if _READ in kinds.tobytes():
        offset = batch.replica_offset[start:stop].astype(np.int64)
        code += (kinds == _READ) * (1 + offset % cover.n_point_choices[range_id])
    first_extra = len(cover.ring.key_ranges) * n_codes
    extra: list[Route] = []
    if not is_point.all():
        others = np.flatnonzero(~is_point)
        for low in range(0, len(others), ROWS_MAX):
            chosen = others[low : low + ROWS_MAX]
            group, routes = _spans(cover, batch, start + chosen)
            code[chosen] = first_extra + len(extra) + group
            extra.extend(routes)
    for table_id in unknown:
        code[batch.table[start:stop] == table_id] = first_extra + len(extra)
        extra.append(catalog.missing(table_id))
    used = np.flatnonzero(np.bincount(code, minlength=first_extra + len(extra)))
    dense = np.empty(first_extra + len(extra), np.int64)
    dense[used] = np.arange(len(used))
    found = Routes(
        dense[code],
        tuple(
            extra[c - first_extra] if c >= first_extra else _point_route(cover, c // n_codes, c % n_codes)
            for c in used.tolist()
        ),
    )
    if not unknown:
        cover.cache_run(batch, start, stop, found)
    return found


def _common_route(cover: Cover, batch: Submission, start: int, stop: int) -> Route | None:
    """Return the route of all the messages, if the ring is undivided and reads go where writes do."""
    if len(cover.ring.key_ranges) > 1 or start == stop or cover.n_choices(1) > 1:
        return None
    route, offsets = cover.write(1), batch.range_offsets[start : stop + 1]
    here = slice(offsets.item(0), offsets.item(-1))
    is_malformed = (offsets[1:] == offsets[:-1]).any() or (
        batch.range_low[here] > batch.range_high[here]
    ).any()
    return None if is_malformed or route != cover.read(1, 0) else route


def _route_short(cover: Cover, batch: Submission, start: int, stop: int) -> Routes:
    """Group the messages in a Python loop, by the mask of their key ranges and their replica choice."""
    offsets = batch.range_offsets[start : stop + 1].tolist()
    base, here = offsets[0], slice(offsets[0], offsets[-1])
    ranges: list[Any] = list(
        zip(batch.range_low[here].tolist(), batch.range_high[here].tolist(), strict=True)
    )
    kinds, replicas = batch.kind[start:stop].tolist(), batch.replica_offset[start:stop].tolist()
    codes: dict[tuple[int, int], int] = {}
    group = []
    for (begin, end), kind, replica in zip(pairwise(offsets), kinds, replicas, strict=True):
        own, key = ranges[begin - base : end - base], (0, -2)
        if own and not any(starmap(gt, own)):
            mask = cover.mask(own)
            key = mask, replica % cover.n_choices(mask) if kind == _READ else -1
        group.append(codes.setdefault(key, len(codes)))
    routes = tuple([_span_route(cover, *key) for key in codes])
    if routes and routes.count(routes[0]) == len(routes):
        # A single route lets the leader forward the submission without splitting it.
        return Routes(np.zeros(len(group), np.int64), routes[:1])
    return Routes(np.array(group, np.int64), routes)


def _point_route(cover: Cover, range_id: int, choice: int) -> Route:
    return cover.read(1 << range_id, choice - 1) if choice else cover.write(1 << range_id)


def _points(cover: Cover, batch: Submission, start: int, stop: int) -> tuple[Bool, I64]:
    """Return which messages lie within a single key range, and that range's index (0 for the others)."""
    offsets = batch.range_offsets[start : stop + 1]
    here = slice(int(offsets[0]), int(offsets[-1]))
    low, high = batch.range_low[here], batch.range_high[here]
    first, last = cover.ring.ranges_touched(low, high)
    is_inside = (first == last) & (low <= high)
    if cover.ring.shares_references:
        is_inside &= ~_touch_references(low, high)
    has_one = offsets[1:] - offsets[:-1] == 1
    if has_one.all():
        return is_inside, np.where(is_inside, first, 0)
    single = np.flatnonzero(has_one)
    its_range = offsets[single] - offsets[0]
    has_one[single] = is_inside[its_range]
    range_id = np.zeros(stop - start, np.int64)
    range_id[single] = np.where(is_inside[its_range], first[its_range], 0)
    return has_one, range_id


def _spans(cover: Cover, batch: Submission, index: I64) -> tuple[I64, list[Route]]:
    """Route messages with arbitrary ranges; return each message's group and each group's route."""
    rows, is_malformed = _rows(cover, batch, index)
    n_bytes = rows.shape[1]
    keys = rows.view(np.dtype((np.void, n_bytes))).reshape(-1)
    distinct, inverse = np.unique(keys, return_inverse=True)
    masks = [int.from_bytes(key.tobytes(), "little") for key in distinct]
    is_read = batch.kind[index] == _READ
    needed = np.zeros(len(masks), np.bool_)
    needed[inverse[is_read & ~is_malformed]] = True
    n_choices = np.array(
        [cover.n_choices(mask) if need else 1 for mask, need in zip(masks, needed, strict=True)], np.int64
    )
    # Choice -1 stands for a write, and -2 for a malformed message.
    choice = np.where(is_read, batch.replica_offset[index] % n_choices[inverse], -1)
    choice[is_malformed] = -2
    width = int(n_choices.max()) + 2
    codes, group = np.unique(inverse * width + choice + 2, return_inverse=True)
    routes = [_span_route(cover, masks[code // width], code % width - 2) for code in codes.tolist()]
    return group, routes


def _span_route(cover: Cover, mask: int, choice: int) -> Route:
    if choice == -2:
        return Refusal(MALFORMED)
    return cover.write(mask) if choice == -1 else cover.read(mask, choice)


def _rows(cover: Cover, batch: Submission, index: I64) -> tuple[NDArray[np.uint8], Bool]:
    """Return each message's touched key ranges as a row of packed bits, and which messages are malformed."""
    n_ranges = len(cover.ring.key_ranges)
    begin, end = batch.range_offsets[index], batch.range_offsets[index + 1]
    count = end - begin
    message = np.repeat(np.arange(len(index)), count)
    # The indices of all these messages' ranges, concatenated.
    at = np.arange(len(message)) + np.repeat(begin - (np.cumsum(count) - count), count)
    low, high = batch.range_low[at], batch.range_high[at]
    is_malformed = count == 0
    is_malformed[message[low > high]] = True
    first, last = cover.ring.ranges_touched(low, high)
    if cover.ring.shares_references:  # See `SharingCover.mask`.
        touches = _touch_references(low, high)
        is_other, extra = ~touches | (low != high), np.full(np.count_nonzero(touches), n_ranges)
        message = np.concatenate([message[is_other], message[touches]])
        first, last = (np.concatenate([each[is_other], extra]) for each in (first, last))
        n_ranges += 1
    edges = np.zeros((len(index), n_ranges + 1), np.int64)
    np.add.at(edges, (message, first), 1)
    np.add.at(edges, (message, last + 1), -1)
    touched = np.cumsum(edges[:, :n_ranges], axis=1) > 0
    return np.packbits(touched, axis=1, bitorder="little"), is_malformed


def _touch_references(low: NDArray[np.uint64], high: NDArray[np.uint64]) -> Bool:
    position = np.uint64(REFERENCE_POSITION)
    return (low <= position) & (position <= high)


def _unknown_tables(catalog: Catalog, table: I64) -> list[int]:
    first = int(table[0]) if len(table) else -1
    if catalog.by_id(first) is not None and (table == first).all():
        return []
    return [table_id for table_id in np.unique(table).tolist() if catalog.by_id(table_id) is None]
