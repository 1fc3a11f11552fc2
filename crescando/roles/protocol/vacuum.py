"""The request with which ``VACUUM`` has a storage process remove deleted values."""

import msgspec


class VacuumRequest(msgspec.Struct, frozen=True, array_like=True, tag="vacuum"):
    """Names tables by id."""

    request: int
    tables: tuple[int, ...]


class VacuumReply(msgspec.Struct, frozen=True, array_like=True, tag="vacuumed"):
    """The values are gone, except from the `skipped` tables, which a transaction or a move shares."""

    request: int
    skipped: tuple[int, ...]
