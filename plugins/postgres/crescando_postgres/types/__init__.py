"""PostgreSQL's types, and their text and binary forms."""

from crescando.sql.postgres import oids
from crescando.sql.postgres.fields import Field, data_type_of, field_of, oid_of, table_oid
from crescando.sql.postgres.oids import TYPES, type_name
from crescando_postgres.types.decoding import decode_parameter
from crescando_postgres.types.rows import data_rows, data_rows_of

__all__ = [
    "TYPES",
    "Field",
    "data_rows",
    "data_rows_of",
    "data_type_of",
    "decode_parameter",
    "field_of",
    "oid_of",
    "oids",
    "table_oid",
    "type_name",
]
