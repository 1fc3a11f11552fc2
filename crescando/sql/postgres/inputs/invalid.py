"""The errors for invalid values, in PostgreSQL's words."""

from crescando.errors import PostgresError
from crescando.sql.postgres import oids

SPACE = " \t\n\r\v\f"
"""The characters that may surround the text form of a value."""

SHOWN_MAX = 100
"""The maximum number of characters of a value in a message."""


def quoted(string: str) -> str:
    """Return a value for a message."""
    return f'"{string}"' if len(string) <= SHOWN_MAX else f'"{string[:SHOWN_MAX]}..."'


def bad_syntax(oid: int, string: str) -> PostgresError:
    """Return the error for a string that is not a value of the type."""
    name = "timestamp" if oid == oids.TIMESTAMP else oids.type_name(oid)
    return PostgresError("22P02", f"invalid input syntax for type {name}: {quoted(string)}")


def bad_binary(oid: int) -> PostgresError:
    """Return the error for bytes that are not a value of the type."""
    return PostgresError("22P03", f"incorrect binary data format for type {oids.type_name(oid)}")


def out_of_range(oid: int) -> PostgresError:
    """Return the error for a number that does not fit the type."""
    return PostgresError("22003", f"{oids.type_name(oid)} out of range")


def utf8(data: bytes) -> str:
    """Decode a client's string, which must be UTF-8 without NUL."""
    try:
        string = data.decode()
    except UnicodeDecodeError as error:
        shown = " ".join(f"{byte:#04x}" for byte in data[error.start : error.end])
    else:
        if "\0" not in string:
            return string
        shown = "0x00"
    raise PostgresError("22021", f'invalid byte sequence for encoding "UTF8": {shown}')
