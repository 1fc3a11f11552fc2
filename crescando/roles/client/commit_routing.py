"""Make a routing plug-in see a commit as a write to a table that the transaction has written.

Routers see only the table of a commit's first step, and the checks of its reads come first. A plug-in that
has made that table read-only would refuse the commit, so it begins with a check that matches no row.
"""

from __future__ import annotations

from msgspec.structs import replace

from crescando.engine.statement.shape import Aggregate, Kind, Parameter, Shape
from crescando.protocol.commits import decode_certificate, encode_certificate
from crescando.protocol.requests import BatchStep, Request
from crescando.schema import DataType

_NEVER = Parameter(0, DataType.BOOL)
_DIGEST = Aggregate("sum", Parameter(1, DataType.INT64), "digest")


def routed_by_write(request: Request) -> Request:
    """Return an equivalent commit whose first step is on a written table; any other request unchanged."""
    steps = request.steps
    if not (request.entry and steps) or request.is_config:
        return request
    at, write = next((at, each) for at, each in enumerate(steps) if each.shape.kind is not Kind.READ)
    if steps[0].shape.table == write.shape.table:
        return request
    shape = Shape(
        Kind.READ, write.shape.table, write.shape.schema_version, _NEVER, aggregates=(_DIGEST,), names=-1
    )
    certificate = decode_certificate(request.entry)
    certificate = replace(certificate, ranges=(certificate.ranges[at], *certificate.ranges))
    check = BatchStep(shape, (False, 0), write.schema)
    return replace(request, steps=(check, *steps), entry=encode_certificate(certificate))
