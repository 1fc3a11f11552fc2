"""Splits the scripts of tests into statements."""

from crescando.sql.scripts import located_statements


def split_statements(script):
    return [each.text for each in located_statements(script)]
