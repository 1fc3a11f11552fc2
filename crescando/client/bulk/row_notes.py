"""What the driver must know of a chunk's rows although storage does not keep it. Receipts carry these notes.

They are the `LoadPlan.marks` and, under a global key, the rows' numbers in their part: rows with one such key
can go to different chunks. Compressed, they take a few bits for each row at most.
"""

import zlib
from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.sort_keys import I64
from crescando.compute.statement.shape import Column
from crescando.errors import StatementError
from crescando.schema import DataType

_DECODER = msgspec.msgpack.Decoder(tuple[bytes, ...])


def encode_notes(notes: Sequence[Column], rows: I64) -> bytes:
    """Encode some rows of Boolean columns and of ascending numbers. Without columns, the result is empty."""
    packed = [
        np.packbits(x.values[rows]) if x.type is DataType.BOOL else np.diff(x.values[rows], prepend=0)
        for x in notes
    ]
    return zlib.compress(msgspec.msgpack.encode([each.tobytes() for each in packed]), 1) if packed else b""


def decode_notes(chunks: Sequence[bytes], places: I64, types: Sequence[DataType]) -> list[Column]:
    """Return the notes of some rows. Each of `places`, ascending, is a chunk's number and a row's index."""
    found: list[NDArray[Any]] = [
        np.zeros(len(places), np.bool_ if kind is DataType.BOOL else np.int64) for kind in types
    ]
    starts = np.flatnonzero(np.diff(places >> 32, prepend=-1)).tolist() if types else []
    for start, stop in pairwise([*starts, len(places)]):
        try:
            encoded = _DECODER.decode(zlib.decompress(chunks[places[start] >> 32]))
            for values, data in zip(found, encoded, strict=True):
                of_chunk: np.ndarray
                if values.dtype == np.bool_:
                    of_chunk = np.unpackbits(np.frombuffer(data, np.uint8))
                else:
                    of_chunk = np.frombuffer(data, np.int64).cumsum()
                values[start:stop] = of_chunk[places[start:stop] & 0xFFFFFFFF]
        except (zlib.error, msgspec.MsgspecError, ValueError, IndexError) as error:
            raise StatementError(f"a receipt is damaged: {error}; pass it on unmodified") from None
    return list(map(Column, types, found))
