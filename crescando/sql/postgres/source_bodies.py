"""Parses the body of a source's function, and resolves the names of its parameters."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from crescando.catalog.source_functions import SourceFunction
from crescando.errors import PostgresError
from crescando.sql.postgres.bound_values import Value
from crescando.sql.postgres.reader import PostgresParser
from crescando.sql.postgres.scope import FIELD, Scope
from crescando.sql.postgres.stages import reads_rows
from crescando.sql.postgres.types import RECORD
from crescando.sql.tree import QUERIES, Node, identifier


class OmittedFunctionError(PostgresError):
    """A statement calls a function of the source that the store cannot run."""

    def __init__(self, function: SourceFunction, reason: str) -> None:
        super().__init__(
            "42883",
            f"function {function} of the source is not supported: {reason}",
            hint="The view crescando_omissions lists what does not arrive from the source.",
        )
        self.function, self.reason = function, reason


class ParsedBody(NamedTuple):
    """A parsed query or default. `collated` is that of its reader."""

    tree: Node
    collated: Mapping[Node, str]
    n_tokens: int

    @property
    def expression(self) -> Node | None:
        """The output of a SELECT that has nothing else."""
        clauses = [name for name, value in self.tree.args.items() if value]
        if self.tree.key != "select" or clauses != ["expressions"] or len(self.tree.expressions) > 1:
            return None
        return self.tree.expressions[0].unalias()

    @property
    def has_subquery(self) -> bool:
        """Whether a query occurs below the outermost one."""
        return any(each.key in QUERIES for each in self.tree.walk() if each is not self.tree)

    def count_uses(self, names: Sequence[str]) -> int:
        """Return how many columns have one of the names of a parameter."""
        return sum(each.key == "column" and each.name in names for each in self.tree.walk())


def parse_body(function: SourceFunction, call_start: int = -1) -> ParsedBody:
    """Parse the query of a function for a call at an offset, or raise `OmittedFunctionError`."""
    if function.problem:
        raise OmittedFunctionError(function, function.problem)
    try:
        reader = PostgresParser(function.query)
        tree = _only_query(reader)
    except PostgresError as error:
        raise cannot_run(function, error) from None
    if tree is None:
        raise OmittedFunctionError(function, "its body is not one SELECT")
    if reader.locks:
        raise OmittedFunctionError(function, "it locks rows")
    is_return_query = function.is_procedural and function.returns_set
    if function.returns_row and tree.key == "select" and len(tree.expressions) == 1 and not is_return_query:
        row = tree.expressions[0].unalias().unnest()
        row = row.this.unnest() if row.key == "cast" else row
        if row.key == "tuple":
            tree.args["expressions"] = row.expressions
        elif row.key == "column" and not row.table and len(function.outputs) > 1:
            tree.args["expressions"] = [Node("column", this=Node("star"), table=row.this)]
    return _relocated(tree, reader, call_start)


def _only_query(reader: PostgresParser) -> Node | None:
    if reader.key() not in ("select", "with", "values", "table", "("):
        return None
    tree = reader.data_statement()
    if reader.key() == ";" and reader.key(1) not in (";", ""):
        return None
    reader.finish()
    return tree if tree.key in QUERIES and not reader.creation else None


def parse_default(expression: str, call_start: int = -1) -> ParsedBody:
    """Parse the default of a parameter."""
    reader = PostgresParser(expression)
    return _relocated(reader.expression(), reader, call_start)


def cannot_run(function: SourceFunction, error: PostgresError) -> OmittedFunctionError:
    """Return the error of a call, given that of the body."""
    return OmittedFunctionError(function, f"the store cannot run its query: {error}")


def _relocated(tree: Node, reader: PostgresParser, call_start: int) -> ParsedBody:
    """Move the nodes to the offset of the call. Literals get none, so that the cache does not lift them."""
    for node in list(tree.walk()):
        if node.key == "placeholder":
            node.key, node.args, node.value = "column", {"this": identifier(f"${node.value + 1}")}, None
        if node.key in ("string", "number"):
            node.start = -1
        elif node.start >= 0:
            node.start = max(call_start, 0)
    return ParsedBody(tree, reader.collated, len(reader.tokens))


def parameter_names(function: SourceFunction, index: int) -> list[str]:
    """Return the names by which a parsed body can refer to a parameter."""
    return list(filter(None, (f"${index + 1}", function.parameters[index].name)))


class InlinedCall(NamedTuple):
    """A call whose body is being bound, in `scope`."""

    function: SourceFunction
    arguments: Sequence[Value]
    scope: Scope

    def _refuse_conflict(self, qualifier: str, name: str) -> None:
        """PL/pgSQL raises an error or prefers either meaning, as ``plpgsql.variable_conflict`` says."""
        variables = {each.name for each in self.function.parameters} | {"found"}
        pairs = zip(self.function.parameters, self.arguments, strict=False)
        rows = {parameter.name for parameter, value in pairs if value.type == RECORD}
        if qualifier in rows or (qualifier in ("", self.function.name) and name in variables):
            raise OmittedFunctionError(self.function, f'"{name}" can mean a variable or a column')

    def argument(self, column: Node, scope: Scope) -> Value | None:
        """Return the argument that a column node stands for. A column or table of the body hides it."""
        name, qualifier = column.name, column.table
        for level in scope.levels():
            columns = level.tables.get(qualifier, ()) if qualifier else level.columns
            if any(each.name == name for each in columns) or (not qualifier and name in level.tables):
                if self.function.is_procedural:
                    self._refuse_conflict(qualifier, name)
                return None
        if column.db not in ("", self.function.name):
            return None
        if column.db or qualifier not in ("", self.function.name):
            name = f"{qualifier}{FIELD}{name}"
        parameter, _, field = name.partition(FIELD)
        for index, value in enumerate(self.arguments):
            if parameter in parameter_names(self.function, index):
                self.scope.n_references += is_variable(value)
                return next((x for x in value.items if x.name == field), None) if field else value
        return None


def is_variable(argument: Value) -> bool:
    """Return whether an argument can differ between the rows of its caller."""
    return argument.type == RECORD or reads_rows(argument.node)
