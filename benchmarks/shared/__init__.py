"""Unplanned statements of many kinds against DuckDB and PostgreSQL."""
