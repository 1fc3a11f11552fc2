"""The forms of ``bytea``, and of ``uuid`` and the JSON types, which the store holds as strings."""

from crescando.catalog.datatypes import json, uuids
from crescando.compute.functions.binary import parse_bytea as parse_bytea
from crescando.sql.postgres import oids


def parse_uuid(string: str) -> bytes:
    """Return the 16 bytes of a UUID."""
    return bytes.fromhex(uuids.normalized(string).replace("-", ""))


def uuid_text(data: bytes) -> str:
    """Return the standard form of a UUID."""
    return uuids.normalized(data.hex())


def parse_json(string: str, oid: int) -> str:
    """Validate a document, and normalize it if it is a ``jsonb``."""
    return json.checked(string) if oid == oids.JSON else json.normalized(string)
