"""Route a commit under a plug-in that places whole tables. Routers see only the table of its first step.

The checks of its reads come first, and a plug-in may have made the first table read-only. The commit
therefore begins with a check of a written table that matches no row. If it has read tables on other nodes, it
is marked as `spanning`, so that those nodes receive it too.
"""

from msgspec.structs import replace

from crescando.compute.statement.shape import Aggregate, Kind, Parameter, Shape
from crescando.roles.protocol.commits import decode_certificate, encode_certificate
from crescando.roles.protocol.requests import BatchStep, Request
from crescando.routing.base import Config
from crescando.routing.batch import spanning
from crescando.routing.tables import TableConfig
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


def routed_table(commit: Request, config: Config | None) -> int:
    """Return the `Message.table` of a result of `routed_by_write`.

    Any commit can be sent as a spanning one, so that is also the choice if the cached Config is too old.
    """
    written = commit.steps[0].shape.table
    others = {each.shape.table for each in commit.steps if each.shape.kind is Kind.READ} - {written}
    if not others:
        return written
    if not isinstance(config, TableConfig) or not (holders := config.replicas(written)):
        return spanning(written)
    return written if all(config.replicas(each) == holders for each in others) else spanning(written)
