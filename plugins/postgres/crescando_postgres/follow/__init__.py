"""Keeps a store equal to the tables of a PostgreSQL publication."""
