"""The binder's rules for each family of types. Importing a module adds them to the tables of `rules`.

Entry point: `crescando.sql.postgres.rules`.
"""

from crescando.sql.postgres.families import (  # noqa: F401
    array_order,
    arrays,
    bits,
    collations,
    datetimes,
    draws,
    enums,
    intervals,
    json,
    mathematics,
    networks,
    sql_json,
    strings,
    time_casts,
    validity,
)
