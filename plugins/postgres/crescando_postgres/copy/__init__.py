"""``COPY ... FROM STDIN`` and ``COPY ... TO STDOUT`` in the text, CSV and binary formats."""

from crescando_postgres.copy.incoming import CopyIn
from crescando_postgres.copy.outgoing import CopyOut
from crescando_postgres.copy.statement import Copy, parse_copy

__all__ = ["Copy", "CopyIn", "CopyOut", "parse_copy"]
