"""The binder's rules for each family of types. Importing a module adds them to the tables of `rules`.

Entry point: `crescando.sql.postgres.rules`.
"""
