"""Parses, classifies and binds one statement, without a cache."""

from collections.abc import Callable, Mapping, Sequence, Set
from typing import TYPE_CHECKING, Any, Protocol, cast

from msgspec import Struct, field
from msgspec.structs import replace

from crescando.catalog.datatypes.collations import doubt_about
from crescando.catalog.names import SCHEMA_ENTRY, SOURCE_CAVEATS
from crescando.catalog.source_objects import Caveats
from crescando.catalog.source_refusals import refusal
from crescando.catalog.sources import READERS_ZONE, gap_warnings
from crescando.common.lazy import lazy_import
from crescando.compute.functions import plugins
from crescando.errors import PostgresError
from crescando.schema import DataType, TableSchema, sources_of
from crescando.sql.bound import Bound, Source
from crescando.sql.clock import CLOCK
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan
from crescando.sql.postgres import frame_types, locales
from crescando.sql.postgres.fields import ResultField
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.oids import ELEMENTS, JSON, JSONB, UUID, built_in
from crescando.sql.postgres.other_types import resolve_other_types
from crescando.sql.postgres.reader import PostgresParser
from crescando.sql.postgres.scope import FIELD, BoundQuery
from crescando.sql.postgres.statement_binder import StatementBinder
from crescando.sql.postgres.system import SESSION_KEY, SystemCatalog, needs_server
from crescando.sql.postgres.templates import TreeTemplate
from crescando.sql.postgres.types import TEXT
from crescando.sql.postgres.user_types import names_unread_type
from crescando.sql.postgres.values import Derivation, Value, named, scalar
from crescando.sql.routines import SystemSession
from crescando.sql.tree import SET_OPERATIONS, Node
from crescando.sql.writing_with import WRITING_WITH, without_with, writes_in_with

if TYPE_CHECKING:
    from crescando.sql.postgres.ddl import bind_definition
    from crescando.sql.postgres.ddl_reader import DdlParser
    from crescando.sql.postgres.source_settings import types_within
    from crescando.sql.view_locks import has_locking_view
else:
    lazy_import(globals(), "crescando.sql.postgres.ddl", "bind_definition")
    lazy_import(globals(), "crescando.sql.postgres.ddl_reader", "DdlParser")
    lazy_import(globals(), "crescando.sql.postgres.source_settings", "types_within")
    lazy_import(globals(), "crescando.sql.view_locks", "has_locking_view")

_WRITES = ("insert", "update", "delete", "merge")
# fmt: off
_DEFINITIONS = (
    "create", "alter", "drop", "truncate", "vacuum", "analyze", "analyse", "reindex", "comment", "pragma",
)
_OTHERS = frozenset({
    "abort", "begin", "call", "checkpoint", "close", "cluster", "commit", "copy", "deallocate", "declare",
    "discard", "do", "end", "execute", "fetch", "grant", "import", "listen", "load", "move",
    "notify", "prepare", "reassign", "refresh", "release", "reset", "revoke", "rollback", "savepoint",
    "security", "set", "show", "start", "unlisten",
})
# fmt: on
_OF_SERVER = {
    **dict.fromkeys(("role", "user", "group"), "ROLE"),
    "database": "DATABASE",
    "default": "DEFAULT PRIVILEGES",
    "owned": "OWNED",
}
"""The objects whose DDL the server parses, and how their command tags end."""


class Expansion(Protocol):
    """Runs the translation that a statement shares with others; see `parameter_lists`."""

    def source_for(self, parameters: Sequence[Any]) -> Source:
        """See `Translated.source_for`."""

    def bind(
        self, parameters: Sequence[Any], session: SystemSession | None
    ) -> Sequence[Any] | dict[Any, Any]:
        """See `Translated.bind`."""


class Translated(Struct):
    """A bound statement. Callers share it, and must not change it.

    `kind` is "query", "insert", "update", "delete", "merge", "ddl", "explain", "other" (a command for the
    session) or "empty". The last two have no `source`.
    """

    kind: str
    tag: str
    source: Source = ""
    parameter_oids: tuple[int, ...] = ()
    outputs: tuple[ResultField, ...] = ()
    checks: Sequence[Callable[[list[Any]], None]] = ()
    specialized: Callable[[Sequence[Any]], Bound] | None = None
    """Returns a faster statement than `source` for some parameter values."""
    unused: Set[int] = frozenset()
    """The parameters that the client declared and the tree lacks."""
    used: Mapping[str, TableSchema | None] = field(default_factory=dict)
    """The definitions that the translation depends on; None for a name that was unused."""
    derived: Sequence[Derivation] = ()
    """Compute the parameters that the tree has after those of the client."""
    is_locking: bool = False
    """Whether it has FOR UPDATE or FOR SHARE, at any depth."""
    target: str = ""
    """The table that it writes or creates."""
    reads_session: bool = False
    """Whether the tree has system relations or functions."""
    needs_refresh: bool = False
    """Whether the schemas must be fetched first, because running it would not reveal a change."""
    absent: tuple[str, ...] = ()
    """The entries of the schemas in the search path that do not exist. Executions need not verify them."""
    new_owner: str = ""
    """The role that OWNER TO or AUTHORIZATION names. Only the server applies it."""
    warnings: tuple[str, ...] = ()
    """Which of its tables and views are behind their source."""
    mirrors: Sequence[TableSchema] = ()
    """The entries in which its names were looked up. Only their `options` matter."""
    calls_source: Set[int] = frozenset()
    """The OIDs of its functions of `mirrors`. With any, it needs a refresh, except in their own client."""
    watched: Sequence[TableSchema] = ()
    """The entries on whose `options` it depends: the `mirrors`, and what its views read."""
    plugin_types: Mapping[str, str] = field(default_factory=dict)
    """By name, the signatures of the function plug-ins that it calls."""
    names: tuple[str, ...] = ()
    """Those of the `outputs`, which each result needs."""
    is_padded: bool = False
    """Whether an output has a `ResultField.padded_width`."""
    is_write: bool = False
    """Whether the statement can change the store, as a query does that has a write in WITH."""
    frame_types: tuple[DataType | None, ...] = ()
    """The types of the `outputs` in data frames; see `frame_types.of_outputs`."""
    output_oids: tuple[int, ...] = ()
    """The types of the `outputs`, if one of them is JSON, a UUID, or an array of these."""
    expansion: Expansion | None = None
    """Set if `source` has other parameters than the statement."""
    is_direct: bool = False
    """Whether `source` runs with the client's parameters as they are, without `source_for` and `bind`."""

    def __post_init__(self) -> None:
        self.is_direct = self.specialized is None and not (
            self.checks or self.unused or self.derived or self.reads_session or self.expansion
        )

    def is_current(self, schemas: Mapping[str, TableSchema]) -> bool:
        """Return whether the translation holds for these definitions."""
        for name, schema in self.used.items():
            if (current := schemas.get(name)) is not schema and current != schema:
                return False
        for entry in self.watched:
            current = schemas.get(entry.name)
            if current is not entry and (current is None or current.options != entry.options):
                return False
        if self.plugin_types and not plugins.have_types(self.plugin_types):
            return False
        return schemas.keys().isdisjoint(self.absent)

    @property
    def n_parameters(self) -> int:
        """The number of parameters."""
        return len(self.parameter_oids)

    def with_source(self, source: Bound) -> Translated:
        """Return the translation of a statement that has no parameters, and differs only in literals."""
        return Translated(
            self.kind,
            self.tag,
            source,
            (),
            self.outputs,
            used=self.used,
            is_locking=self.is_locking,
            target=self.target,
            needs_refresh=self.needs_refresh,
            absent=self.absent,
            warnings=self.warnings,
            mirrors=self.mirrors,
            watched=self.watched,
            calls_source=self.calls_source,
            plugin_types=self.plugin_types,
            names=self.names,
            is_padded=self.is_padded,
            is_write=self.is_write,
            frame_types=self.frame_types,
            output_oids=self.output_oids,
        )

    def source_for(self, parameters: Sequence[Any]) -> Source:
        """Return the fastest statement that is right for these values, to run with the result of `bind`."""
        if self.expansion:
            return self.expansion.source_for(parameters)
        return self.specialized(parameters) if self.specialized else self.source

    def bind(
        self, parameters: Sequence[Any], session: SystemSession | None = None
    ) -> Sequence[Any] | dict[Any, Any]:
        """Return the values to run the statement with; raise for those that PostgreSQL would reject."""
        if self.expansion:
            return self.expansion.bind(parameters, session)
        if not (self.checks or self.unused or self.derived or self.reads_session):
            return parameters
        values = list(parameters)
        for derive in self.derived:
            values.append(derive(values, session))
        for check in self.checks:
            check(values)
        if not (self.unused or self.reads_session):
            return values
        by_key = {n: x for n, x in enumerate(values) if n not in self.unused}
        return by_key | {SESSION_KEY: session} if self.reads_session else by_key


class Statement:
    """A statement that is parsed on construction, which needs no tables, and can be bound once.

    Attributes
    ----------
    kind, tag : str
        As in `Translated`.
    """

    _is_analyze = _is_verbose = False

    def __init__(self, text: str) -> None:
        self.text, self._body = text, Node("empty")
        verb = _first_word(text)
        self.kind, self.tag = ("other", verb.upper()) if verb else ("empty", "")
        if not verb or verb in _OTHERS:
            return
        is_definition = verb == "lock" or verb in _DEFINITIONS
        reader = self.reader = DdlParser(text) if is_definition else PostgresParser(text)
        while reader.accept(";"):
            pass
        if verb in ("create", "alter", "drop") and reader.key(1) in _OF_SERVER:
            self.tag += f" {_OF_SERVER[reader.key(1)]}"
            return
        try:
            if is_definition:
                node = self._body = cast("DdlParser", reader).definition()
                is_copy = node.key == "create table" and node.expression
                self.kind, self.tag = (
                    "ddl",
                    "SELECT" if is_copy else node.key.upper() + " TABLE" * (verb == "truncate"),
                )
            else:
                self._read_data_statement()
        except RecursionError:
            raise _too_deep() from None
        while reader.accept(";"):
            if reader.key() not in (";", ""):
                raise PostgresError("42601", "cannot insert multiple commands into a prepared statement")
        if reader.peek().kind != "end":
            raise reader.error()
        if reader.creation:
            self._select_into(reader.creation)

    def _select_into(self, creation: Node) -> None:
        first = self._body
        while first.key in (*SET_OPERATIONS, "subquery"):
            first = first.this
        if self.kind != "query" or first is not creation.expression:
            raise PostgresError(
                "42601", "SELECT ... INTO is not allowed here", position=creation.this.start + 1
            )
        creation.args["expression"] = self._body
        self.kind, self._body = "ddl", creation

    def _read_data_statement(self) -> None:
        reader = self.reader
        if is_explain := reader.accept("explain"):
            self._is_analyze, self._is_verbose = reader.explain_options()
        node = self._body = reader.data_statement()
        self.kind = "explain" if is_explain else node.key if node.key in _WRITES else "query"
        self.tag = "SELECT" if self.kind == "query" else self.kind.upper()

    def bound(
        self, schemas: Mapping[str, TableSchema], oids: Sequence[int], system: SystemCatalog | None = None
    ) -> tuple[Translated, TreeTemplate | None]:
        """Return the translation, and the template of a query or write."""
        if self.kind in ("empty", "other"):
            if self.tag.partition(" ")[2] and not system:
                raise unsupported(f"{self.tag} outside the PostgreSQL server")
            return Translated(self.kind, self.tag), None
        binder = StatementBinder(self.text, schemas, oids, self.reader.n_parameters, system)
        body, inputs, binder.collated = self._body, binder.inputs, self.reader.collated
        binder.body = body
        resolve_other_types(self.reader, binder.names)
        with_writes = writes_in_with(body)
        is_query = self.kind == "query" and not with_writes
        binder.collation = locales.default_collation(body, schemas, is_query=is_query)
        binder.names.require_own_database(is_used=self.kind == "ddl")
        try:
            if self.kind == "ddl":
                tree, outputs = self._definition(binder)
            else:
                tree, outputs = bind_data_statement(binder, body)
        except RecursionError:
            raise _too_deep() from None
        except PostgresError as error:
            if (
                binder.source
                and not error.sqlstate.startswith("22")
                and (causes := binder.source.differences())
            ):
                error.hint = f"Note that {causes[0]}."
            raise
        _check_source(binder, tree, outputs)
        watched, warnings = binder.mirrors, tuple[str, ...]()
        if binder.mirrors:
            named = [each for each in binder.used.values() if each]
            warnings = gap_warnings(schemas, named)
            watched = [*watched, *(schemas[name] for name in sources_of(schemas, named))]
        is_explain, is_locking = self.kind == "explain", self.reader.locks
        if views := [each for each in binder.used.values() if each and each.view]:
            is_locking = is_locking or has_locking_view(schemas, views)
        if tree.key != "create table" and self.kind == "ddl":
            is_locking = False
        template = TreeTemplate(
            self.text,
            tree,
            binder,
            is_explain=is_explain,
            is_analyze=self._is_analyze,
            is_verbose=self._is_verbose,
            is_locking=is_locking,
        )
        if SESSION_KEY in template.keys and not system:
            raise needs_server("a type such as regclass")
        if binder.has_effects and self._is_analyze:
            raise unsupported("a function with a side effect in EXPLAIN ANALYZE", "Omit ANALYZE.")
        if with_writes and self._is_analyze:
            raise unsupported("EXPLAIN ANALYZE of a write in WITH", "Omit ANALYZE.")
        if binder.has_effects and not (is_query or is_explain):
            raise unsupported("a function with a side effect in a write", "Call it in a query of its own.")
        absent = tuple(x for x, y in binder.used.items() if y is None and x.startswith(SCHEMA_ENTRY))
        shown = [Value.of(TEXT, "QUERY PLAN")] if is_explain else outputs
        fields = tuple(each.type.field(each.name, each.origin) for each in shown)
        translated = Translated(
            self.kind,
            self.tag,
            template.statement(),
            _oids(binder),
            fields,
            inputs.checks,
            template.specializer(),
            set(range(inputs.n_parameters + len(inputs.derived))) - set(template.keys),
            {name: each for name, each in binder.used.items() if name not in absent},
            inputs.derived,
            is_locking,
            tree.this.name if self.kind == "ddl" and body.this else _target(tree),
            SESSION_KEY in template.keys,
            self.kind == "ddl"
            or (self.kind == "query" and names_unread_type(binder.used))
            or binder.names.has_skipped_schema(),
            absent=absent,
            new_owner=self.reader.new_owner,
            warnings=warnings,
            mirrors=binder.mirrors,
            watched=watched,
            calls_source=binder.source.caveats.functions if binder.source else frozenset(),
            plugin_types=binder.plugin_types,
            names=tuple(each.name for each in fields),
            is_padded=any(each.padded_width for each in fields),
            is_write=not (is_query or is_explain),
            frame_types=frame_types.of_outputs(shown),
            output_oids=_output_oids(fields),
        )
        return translated, None if self.kind == "ddl" else template

    def _definition(self, binder: StatementBinder) -> tuple[Node, list[Value]]:
        bind_definition(self._body, binder)
        if (action := self._body.text("on_commit")) in ("drop", "delete rows") and not binder.system:
            raise unsupported(f"ON COMMIT {action.upper()} outside the PostgreSQL server")
        binder.size += len(self.reader.tokens)  # The columns and constraints are nodes too.
        if self.tag != "SELECT":  # The catalog would store the parameter.
            if self.reader.n_parameters:
                raise PostgresError("42P02", f"there is no parameter ${self.reader.n_parameters}")
            if binder.inputs.derived:
                raise unsupported("a function of the session in a definition")
            # Only a follower replaces its views when their functions change.
            if binder.source_calls and CLOCK.get().zone != READERS_ZONE:
                hint = "Create the view on the source, or write out the function's body."
                raise unsupported("a function of the source in a local definition", hint)
        return self._body, []


def _target(tree: Node) -> str:
    """Return the table that a bound statement writes. That of the main statement takes precedence."""
    parts = [tree.this, *writes_in_with(tree)] if tree.key == WRITING_WITH else [tree]
    return next((each.this.name for each in parts if each.key in _WRITES), "")


def bind_data_statement(binder: StatementBinder, body: Node) -> tuple[Node, list[Value]]:
    """Bind a whole query or write, and return its tree and the columns that go to the client."""
    if not writes_in_with(body):
        return binder.write(body) if body.key in _WRITES else _returned(binder.query(body))
    clause = binder.writing_with(body)
    main, outputs = bind_data_statement(binder, without_with(body))
    return Node(WRITING_WITH, body.start, this=main, with_=clause), outputs


def _check_source(binder: StatementBinder, tree: Node, outputs: Sequence[Value]) -> None:
    """Refuse a statement whose result can differ from the source's. Give a view its `Caveats`."""
    source, collations = binder.source, binder.collations_used - {""}
    if source:
        if not source.is_view and any(each.is_float for each in types_within(outputs)):
            source.caveats.settings.add("extra_float_digits")
        source.finish()
    if CLOCK.get().zone != READERS_ZONE:
        for doubt in filter(None, map(doubt_about, sorted(collations))):
            raise refusal(doubt, "55000")
    if source and tree.key == "create view" and (source.is_view or binder.collation):
        own = source.caveats if source.is_view else Caveats(without_children=source.caveats.without_children)
        tree.args["view_options"] += ((SOURCE_CAVEATS, replace(own, collations=collations).encode()),)


def check_syntax(text: str) -> str:
    """Return the kind of a statement. Raise 42601 or 0A000 only if it fails whatever the tables are."""
    return Statement(text).kind


def is_definition(text: str) -> bool:
    """Return whether a statement begins like DDL. It can still be a command of the server."""
    return _first_word(text) in _DEFINITIONS


def _too_deep() -> PostgresError:
    return PostgresError("54001", "the statement is nested too deeply")


def _first_word(text: str) -> str:
    first = next((each for each in scan(text, POSTGRES) if each.text != ";"), None)
    return "" if first is None else first.value if first.kind == "word" else first.text


def _returned(query: BoundQuery) -> tuple[Node, list[Value]]:
    """Finish a query whose outputs go to the client."""
    is_plain = not (query.is_distinct or query.is_grouped)
    if any(FIELD in each.name for each in query.outputs):
        raise unsupported("a value of type record in this place", "Select its fields.")
    if any(each.type.element.is_alias for each in query.outputs):
        return query.converted(lambda _, value: named(value))
    outputs = [replace(x, node=x.shown) if x.shown and is_plain else scalar(x) for x in query.outputs]
    return query.build(outputs), outputs


def _oids(binder: StatementBinder) -> tuple[int, ...]:
    declared, inferred = binder.parameter_oids, binder.inputs.parameters
    oids = []
    for index in range(binder.inputs.n_parameters):
        oid = declared[index] if index < len(declared) and declared[index] != 705 else 0
        if not oid and index not in inferred:
            raise PostgresError("42P18", f"could not determine data type of parameter ${index + 1}")
        oids.append(oid or inferred[index].oid or TEXT.oid)
    return tuple(oids)


def _output_oids(fields: Sequence[ResultField]) -> tuple[int, ...]:
    """Return `Translated.output_oids`."""
    found = tuple(built_in(each.oid) for each in fields)
    is_needed = any(ELEMENTS.get(each, each) in (JSON, JSONB, UUID) for each in found)
    return found if is_needed else ()
