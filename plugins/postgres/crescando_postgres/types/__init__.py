"""PostgreSQL's types, and their text and binary forms."""

from crescando.sql.postgres import oids
from crescando.sql.postgres.fields import ResultField, table_oid
from crescando.sql.postgres.types import field_of
from crescando_postgres.types.decoding import decode_parameter
from crescando_postgres.types.rows import data_rows, data_rows_of

__all__ = ["ResultField", "data_rows", "data_rows_of", "decode_parameter", "field_of", "oids", "table_oid"]
