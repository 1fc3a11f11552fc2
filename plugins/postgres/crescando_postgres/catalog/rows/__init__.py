"""The generators of the system relations' rows. Importing a module registers them; see `relations`."""

from crescando_postgres.catalog.rows import (  # noqa: F401
    access,
    classes,
    constraints,
    databases,
    dependencies,
    indexes,
    procedures,
    sequences,
    standard,
    statistics,
    types,
)
