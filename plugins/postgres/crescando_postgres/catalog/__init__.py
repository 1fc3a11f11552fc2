"""PostgreSQL's system catalogs and system functions, derived from a store's schemas."""

from crescando_postgres.catalog.catalog import Catalog
from crescando_postgres.catalog.context import Context

__all__ = ["Catalog", "Context"]
