"""Ordinary, unprepared calls of many shapes on the flights, against DuckDB, SQLite and PostgreSQL."""
