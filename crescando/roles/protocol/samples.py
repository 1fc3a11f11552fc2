"""The messages with which a client fetches stored keys and ring positions, to check its partitioner."""

import msgspec

from crescando.compute.statement.shape import Column


class SampleRequest(msgspec.Struct, frozen=True, array_like=True, tag="sample"):
    """Asks a storage process for a sample of a table; see `engine.position_samples`."""

    request: int
    table: int
    seed: int
    is_thorough: bool


class SampleReply(msgspec.Struct, frozen=True, array_like=True, tag="sampled"):
    """Pairs of partition keys and their positions (as int64), or None if the engine cannot sample."""

    request: int
    parts: tuple[tuple[Column, Column], ...] | None
