"""Rewrites the syntax tree of a one-row form so that its parameters stand for whole lists."""

from collections.abc import Iterator, Sequence, Set

from msgspec import Struct

from crescando.sql.postgres import oids
from crescando.sql.postgres.bulk_updates.cells import KEY_TYPES, UnsuitedError
from crescando.sql.postgres.types import BY_OID, VARDECIMAL, Type
from crescando.sql.tree import QUERIES, Node

_VARCHAR = Type("varchar")


class Lookup(Struct):
    """The parameters of the one-row form that have the `keys` and the `values` of a ``lookup``.

    Its own parameters follow those: the seed, keys and values as storage takes them, from the index `first`.
    """

    keys: int
    values: int
    first: int
    length: int = 0
    """The number of characters to which its strings are truncated, or 0."""


class Rewrite:
    """Changes the tree of an UPDATE in place. `lists` are the parameters that stand for lists.

    Attributes
    ----------
    oids : list of int
        The types of the parameters of the new tree.
    arrays : set of int
        The parameters that have become arrays.
    lookups : list of Lookup
    distinct : int or None
        A list of keys that must not repeat, because a condition could choose among their rows.
    """

    def __init__(self, update: Node, lists: Set[int], parameter_oids: Sequence[int]) -> None:
        self._lists, self._element_oids, self.oids = lists, parameter_oids, list(parameter_oids)
        self.arrays: set[int] = set()
        self._by_first: dict[int, Lookup] = {}
        self.distinct: int | None = None
        if update.args["sources"]:
            self._replace_join(update)
        for node in [x for each in update.expressions for x in each.walk() if x.key == "case"]:
            self._replace_case(node)
        for node in reversed([x for each in update.expressions for x in each.walk() if x.key == "cast"]):
            self._truncate_early(node)
        for node in list(update.args["where"].walk()) if update.args["where"] else ():
            if node.key == "in" and len(node.expressions) == 1 and self._list_in(node.expressions[0]):
                _become(node, self._membership(node.this, node.expressions[0]))
        self.lookups = list(self._by_first.values())
        is_complete = lists == self.arrays | {x for each in self.lookups for x in (each.keys, each.values)}
        if not is_complete or any(each.key in QUERIES for each in update.walk()):
            raise UnsuitedError

    def _list_in(self, cell: Node) -> Node | None:
        """Return the parameter of a list that an expression is, apart from casts to one type."""
        node = cell
        while node.key == "cast" and node.args["to"].value == cell.args["to"].value:
            node = node.this
        return node if node.key == "placeholder" and node.value in self._lists else None

    def _index_of(self, cell: Node) -> int:
        if (parameter := self._list_in(cell)) is None:
            raise UnsuitedError
        return int(parameter.value)

    def _index_of_keys(self, cell: Node) -> int:
        """Like `_index_of`. A cast of keys is dropped, since their parameter already has its type."""
        oid = self._element_oids[index := self._index_of(cell)]
        if oid not in KEY_TYPES or (cell.key == "cast" and cell.args["to"].value != BY_OID[oid]):
            raise UnsuitedError
        return index

    def _membership(self, tested: Node, cell: Node) -> Node:
        """Return ``tested = ANY (list)``."""
        oid = self._element_oids[index := self._index_of_keys(cell)]
        self.arrays.add(index)
        self.oids[index] = oids.TYPES[oid].array_oid
        array = Node("any", this=Node("paren", this=Node("placeholder", -1, index)))
        return Node("eq", -1, "=", this=tested, expression=array)

    def _looked_up(self, key: Node, keys: Node, cell: Node) -> Node:
        """Return an expression for the value of `cell` that is listed with a row's `key`."""
        lookup = Lookup(self._index_of_keys(keys), self._index_of(cell), len(self.oids))
        oid = self._element_oids[lookup.values]
        if key.key != "column" or oid not in BY_OID:
            raise UnsuitedError
        self._by_first[lookup.first] = lookup
        self.oids += [oids.INT8] * 3  # The binder of the store gives them their types.
        parameters = [Node("placeholder", -1, index) for index in range(lookup.first, len(self.oids))]
        kind = VARDECIMAL if oid == oids.NUMERIC else BY_OID[oid]
        node = Node("lookup", -1, kind, this=key.copy(), expressions=parameters)
        return cell.copy(this=node) if cell.key == "cast" else node

    def _replace_case(self, case: Node) -> None:
        branch, *others = case.args["ifs"]
        if others or not self._list_in(branch.args["true"]):
            return
        test = branch.this.unnest()
        if case.this:
            key, keys = case.this, test
        elif test.key == "eq":
            key, keys = test.this, test.expression
        else:
            raise UnsuitedError
        result, default = self._looked_up(key, keys, branch.args["true"]), case.args["default"]
        if default is None or default.key == "null":
            _become(case, result)
        else:
            case.args["this"] = None
            branch.args.update(this=self._membership(key, keys), true=result)

    def _truncate_early(self, cast: Node) -> None:
        """Apply a cast to ``varchar(n)`` to the list. Storage would first measure what it computes."""
        operand, kind = cast.this.unnest(), cast.args["to"].value
        if operand.key == "lookup" and operand.value.category == "string" and kind and kind.base == _VARCHAR:
            lookup = self._by_first[operand.expressions[0].value]
            lookup.length = min(filter(None, (lookup.length, kind.length)), default=0)
            _become(cast, Node("lookup", -1, _VARCHAR, **operand.args))

    def _replace_join(self, update: Node) -> None:
        """Replace the join with ``VALUES`` by a test of the key, and the columns of that list by lookups."""
        source, where = update.args["sources"], update.args["where"]
        is_list = source.key == "subquery" and source.this.key == "values" and not source.args.get("joins")
        if not (is_list and where and source.alias and list(source.this.args) == ["expressions"]):
            raise UnsuitedError
        row, *others = source.this.expressions
        names = [each.name for each in source.args["alias"].columns]
        names += [f"column{n + 1}" for n in range(len(names), len(row.expressions))]
        cells = dict(zip(names, row.expressions, strict=True))
        if others or len(cells) < len(names):
            raise UnsuitedError

        def is_listed(node: Node) -> bool:
            return node.key == "column" and node.table in ("", source.alias) and node.name in cells

        joins = [each for each in _equalities(where.this) if is_listed(each[2]) and not is_listed(each[1])]
        if not joins:
            raise UnsuitedError
        test, key, column = joins[0]
        keys = cells[column.name]
        _become(test, self._membership(key, keys))
        tested = list(filter(is_listed, where.walk()))
        self.distinct = self._index_of(keys) if tested else None
        assigned = [x for each in update.expressions if each.expression for x in each.expression.walk()]
        for node in (*tested, *filter(is_listed, assigned)):
            _become(node, self._looked_up(key, keys, cells[node.name]))
        update.args["sources"] = None


def _equalities(condition: Node) -> Iterator[tuple[Node, Node, Node]]:
    """Yield each conjunct that equates two columns, with those in either order."""
    for test in condition.conjuncts():
        if test.key == "eq" and test.this.key == test.expression.key == "column":
            yield test, test.this, test.expression
            yield test, test.expression, test.this


def _become(node: Node, other: Node) -> None:
    node.key, node.value, node.args = other.key, other.value, other.args
