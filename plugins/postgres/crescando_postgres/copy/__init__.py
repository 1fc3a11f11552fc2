"""``COPY ... FROM STDIN`` and ``COPY ... TO STDOUT`` in the text, CSV and binary formats."""

from crescando_postgres.copy.incoming import CopyIn
from crescando_postgres.copy.outgoing import CopyOut

__all__ = ["CopyIn", "CopyOut"]
