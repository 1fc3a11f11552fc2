"""Turns window functions into columns, for the places where DuckDB allows none: frames and subqueries."""

from collections.abc import Callable


class WindowColumns:
    """Three layers of columns above `relation`, the input of a query's windows.

    Each layer maps SQL to a column name, and can use the columns of the earlier layers.
    """

    def __init__(self, relation: str, new_column: Callable[[str], str]) -> None:
        self._relation, self._new_column = relation, new_column
        self._inputs: dict[str, str] = {}
        self._offsets: dict[str, str] = {}
        self._results: dict[str, str] = {}

    def input(self, sql: str) -> str:
        """Return a column for a key or an argument, which is thus evaluated once per row."""
        return self._column(self._inputs, sql)

    def offset(self, sql: str) -> str:
        """Return a column for the offset of a frame."""
        return self._column(self._offsets, sql)

    def result(self, sql: str) -> str:
        """Return a column for one of the query's window functions."""
        return self._column(self._results, sql)

    def _column(self, layer: dict[str, str], sql: str) -> str:
        if sql not in layer:
            layer[sql] = self._new_column("window")
        return f"{self._relation}.{layer[sql]}"

    def expressions(self) -> list[str]:
        """Return the SQL of all columns."""
        return [*self._inputs, *self._offsets, *self._results]

    def extended(self, query: str) -> str:
        """Return the FROM item that adds the columns to the rows of a query."""
        for layer in filter(None, (self._inputs, self._offsets, self._results)):
            added = ", ".join(f"{sql} AS {name}" for sql, name in layer.items())
            query = f"SELECT *, {added} FROM ({query}) AS {self._relation}"
        return f"({query}) AS {self._relation}"
