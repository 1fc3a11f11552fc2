"""How the attempts of an all-or-nothing write fail without an effect."""

from crescando.errors import ConflictError, ReadCancelledError, RefusedError
from crescando.roles.protocol.requests import SchemaChanged

WITHOUT_EFFECT = ConflictError, SchemaChanged, RefusedError, ReadCancelledError
"""The failures of an attempt after which the earlier writes of the session may run again."""

CANCELLED = "the statement was cancelled and had no effect"
