"""Finds where a statement would use something on its source that the store lacks.

A statement with such a *difference* is refused. A view of the source records it, and its readers are refused.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, lru_cache

from msgspec.structs import replace

from crescando.catalog.names import GENERATED_VIEW, SOURCE_VIEW
from crescando.catalog.source_functions import SourceFunction
from crescando.catalog.source_objects import Caveats, objects_of, replacement_cause
from crescando.catalog.source_refusals import refusal, require_faithful, require_unset
from crescando.catalog.sources import READERS_ZONE, SessionDefaults, source_settings, unmarked
from crescando.errors import PostgresError
from crescando.schema import TableSchema, sources_of
from crescando.sql.clock import CLOCK
from crescando.sql.dialects import SYSTEM_SCHEMAS
from crescando.sql.postgres import locales, meanings
from crescando.sql.postgres.bound_values import Value
from crescando.sql.postgres.overloads import is_implicit
from crescando.sql.postgres.reader import PostgresParser
from crescando.sql.postgres.resolver import Resolver
from crescando.sql.postgres.source_citext import OVERLOADED, as_text, citext_schemas, has_citext
from crescando.sql.postgres.source_domains import UNTRACKED, derived_domain
from crescando.sql.postgres.source_overloads import POLYMORPHIC, best_overloads
from crescando.sql.postgres.source_settings import (
    COUNTING_CHARACTERS,
    setting_cause,
    settings_of_syntax,
    settings_used,
    types_within,
    uses_session_path,
)
from crescando.sql.postgres.types import RECORD, TEXT, UNKNOWN, Type, type_of
from crescando.sql.reader_values import FUNCTIONS, UnexposedSettingError, settings_read
from crescando.sql.search_path import DEFAULT_SETTING, Name, SearchPath
from crescando.sql.tree import BUILT_IN, COMPARISON_SYMBOLS, Node

_CAST_TO_TEXT = ("dpipe", "quote_literal", "quote_nullable", "text")
"""PostgreSQL defines these with a cast. Other functions use the output function of the type."""

_COMPARING = (
    *meanings.EXTREMES,
    *("array_position", "array_positions", "array_remove", "array_replace", "array_sort", "width_bucket"),
)
_NEGATIONS = {"=": "<>", ">=": "<", "<=": ">", "~~": "!~~", "~~*": "!~~*"}


@lru_cache(maxsize=1024)
def parsed_type(name: str) -> Node:
    """Parse the name of a type. The result is shared."""
    return PostgresParser(name).type_name()


class SourceChecks:
    """The checks of one statement.

    Attributes
    ----------
    is_view : bool
        Whether the statement defines a view of the source.
    is_resolved : bool
        Whether the source has printed the current part from its stored tree. An unqualified name is then
        built in, and the follower has found the casts and operators in that tree.
    negated : set of Node
        The tests that are written as NOT IN, NOT LIKE or NOT BETWEEN.
    setters : dict of str to SourceFunction
        By setting, the innermost function with a SET clause for it among those that enclose the current part.
    """

    def __init__(self, schemas: Mapping[str, TableSchema], mirrors: Sequence[TableSchema]) -> None:
        self._schemas, self._path = schemas, CLOCK.get().path
        self.objects = list(map(objects_of, mirrors))
        self._casts = [cast for each in self.objects for cast in each.casts]
        self._classes = [own for each in self.objects for own in each.operator_classes]
        self._domains = {name for each in self.objects for name in each.parameter_domains}
        self._types: dict[str, Type] = {}
        self.is_view = self.is_resolved = CLOCK.get().zone == READERS_ZONE
        self.negated: set[Node] = set()
        self.setters: dict[str, SourceFunction] = {}
        self.caveats = Caveats()
        self._reads: list[tuple[TableSchema, bool]] = []
        """Each table or view that it names, and whether with ONLY."""

    def differences(self) -> list[str]:
        """Return why the result can differ from the source's in this session."""
        ignored = set(self._path.ignored)
        if "search_path" in self.caveats.settings:
            has_own_schema = any(self._path.user in each.schemas for each in self.objects)
            if has_own_schema or self._default_path != self._path:
                ignored.add("search_path")
        return sorted({*self.caveats.differences, *map(setting_cause, ignored & self.caveats.settings)})

    def differs(self, problem: str, fix: str) -> None:
        """Add a difference."""
        self.caveats.differences.add(f"{problem}, so the result can differ; {fix}")

    def finish(self) -> None:
        """Complete the `caveats`, and refuse a statement whose result can differ."""
        only, whole = set[int](), set[int]()
        for relation, is_only in self._reads:
            table = self._schemas[relation.name.removesuffix(GENERATED_VIEW)]
            (only if is_only else whole).add(table.stable_id)
            if not self.is_view:
                require_faithful(self._schemas, relation, is_only=is_only)
        self.caveats.without_children = only - whole
        if not self.is_view and (causes := self.differences()):
            raise refusal(causes[0])

    # The SET clauses of functions

    @property
    def _default_path(self) -> SearchPath:
        default = source_settings(self._schemas, self._path.alias).get("search_path", DEFAULT_SETTING)
        return self._path.with_setting(default)

    def schemas_on(self, path: SearchPath) -> list[str]:
        """Return the schemas of a path that exist on the source."""
        existing = {*SYSTEM_SCHEMAS, *(name for each in self.objects for name in each.schemas)}
        return [each.schema for each in path.listed() if each.schema in existing]

    def note_search_path(self) -> None:
        """Record that a name depends on the path of a view's reader, for which the default one stands in."""
        if self.is_view and ("search_path" not in self.setters or "$user" in CLOCK.get().path.items):
            self.caveats.settings.add("search_path")

    def session_values(self, settings: Iterable[str], reader: str) -> None:
        """Check a part of a function's body that has the session's values of some settings."""
        for name in self.setters.keys() & settings:
            problem = f"the SET {name} of {self.setters[name]} does not apply to {reader} here"
            self.differs(problem, "run this statement on the source")

    def _view_in_function(self, view: TableSchema) -> None:
        """A view was bound without the SET clauses of the functions that read it."""
        settings = {each.name for each in settings_read(view.view)}
        has_other_path = self.schemas_on(CLOCK.get().path) != self.schemas_on(self._default_path)
        has_other_names = has_other_path and "search_path" in Caveats.of(view).settings
        if has_other_names or FUNCTIONS["current_schema"].marker in view.view:
            settings.add("search_path")
        self.session_values(settings, f'the view "{view.name}"')

    # Types

    def _type_named(self, name: str) -> Type:
        """Return a type, or `RECORD` if the store lacks it. The statement does not come to depend on it."""
        if name not in self._types:
            self._types[name], names = RECORD, Resolver(self._schemas)
            with suppress(PostgresError):
                target = locales.source_type_name(parsed_type(name), names, is_resolved=True)
                if not target.args.get("is_defined"):
                    self._types[name] = target.value.base
                elif base := locales.source_domain(target, names):
                    self._types[name] = base.base
                elif (entry := names.type(Name.of(target))) and entry.defined_type:
                    self._types[name] = type_of(entry.columns[0])._replace(is_array=target.args["is_array"])
        return self._types[name]

    def _has_type(self, value: Value, name: str) -> bool:
        """Return whether a value can have a type on the source. A row can have any composite one."""
        if stored_as_text := unmarked(meanings.source_type(value)):
            return stored_as_text == name.rpartition(".")[2].replace('"', "")
        kind, own = self._type_named(name), value.type
        return (kind.name, kind.is_array, kind.enum) == (own.name, own.is_array, own.enum)

    def _contains(self, values: Sequence[Value], name: str) -> bool:
        return any(self._has_type(each, name) for each in (*values, *map(Value.of, types_within(values))))

    def domain_named(self, name: str) -> str:
        """Return the `Value.domain` for a type of a signature."""
        return name if name.removesuffix("[]") in self._domains else ""

    def domain_of(self, value: Value) -> str:
        """Return the `Value.domain`. Whether a value is ``citext`` is known from its meaning."""
        if meanings.source_type(value) == meanings.CITEXT:
            return next((each for each in self._domains if each.endswith(f".{meanings.CITEXT}")), "")
        return value.domain

    def cast_to_domain(self, target: Node) -> str:
        """Check a written cast to a type that is not built in, and return the `Value.domain`."""
        schemas = [target.db] if target.db else [each.schema for each in CLOCK.get().path.listed()]
        keys = {(schema, target.this) for schema in schemas}
        for each in self.objects:
            if keys.intersection(each.collated_domains):
                self.differs(
                    f"a cast to the domain {target.this} lacks its collation here", "cast to its base type"
                )
            if keys.intersection(each.checked_domains) and not self.is_resolved:
                self.differs(
                    f"a cast to the domain {target.this} skips its checks here", "cast to its base type"
                )
        for name in self._domains:
            if ((domain := Name.parse(name)).schema, domain.local) in keys:
                return f"{name}[]" if target.args["is_array"] else name
        return ""

    # Expressions

    def coerced(self, name: str, operands: Sequence[Value], written: Node | None = None) -> list[Value]:
        """Return the operands of an operator or a function as the overload on the source receives them."""
        is_text = name in OVERLOADED and has_citext(operands) and self._hides_citext(written)
        return list(map(as_text, operands) if is_text else operands)

    def _hides_citext(self, written: Node | None) -> bool:
        """Return whether an operation on ``citext`` is to be that of ``text``; see `source_citext`."""
        if written is not None and _is_qualified(written):
            return True
        schemas = citext_schemas(self._domains)
        if self.is_resolved or not schemas:
            return False
        self.note_search_path()
        if any(each.schema in schemas for each in CLOCK.get().path.listed()):
            return False
        if "search_path" in self.setters:
            return True
        # The same client may have another path on the source, so a silent change could be wrong too.
        problem = "with this search_path, the source would compare citext as text"
        self.differs(problem, f'add the schema "{schemas[0]}" to the path, or cast the value to text')
        return False

    def checked(self, node: Node, operands: Sequence[Value], value: Value) -> Value:
        """Check a built-in operation, and return its value with its domain."""
        name = node.this if node.key == "function" else node.key
        if self.is_view or self._path.ignored:
            self.caveats.settings.update(set(settings_used(node, operands, value)) - {"search_path"})
            if not self.is_resolved:
                self.caveats.settings.update(settings_of_syntax(node, operands, value))
            if (name in COUNTING_CHARACTERS or meanings.depends_on_collation(node)) and self._counts_bytes:
                self.caveats.settings.add("server_encoding")
        if self.setters and uses_session_path(node, operands, value):
            self.session_values(["search_path"], "system functions and OID alias types")
        if name in ("enum_range", "enum_first", "enum_last"):
            self._labels(value.type.element)
        elif name == "nullif":
            self.operator("=", *operands)
        elif name in _COMPARING or (node.key == "function" and node.args.get("distinct")):
            self.keys(operands)
        if self._casts:
            self._casts_within(name, operands, value)
        if self._domains and (domain := derived_domain(node, operands, value)) != value.domain:
            return replace(value, domain=domain)
        return value

    @cached_property
    def _counts_bytes(self) -> bool:
        defaults = SessionDefaults.of(source_settings(self._schemas, self._path.alias))
        return defaults.values.get("server_encoding") == "SQL_ASCII"

    def _labels(self, kind: Type) -> None:
        for name, size in (pair for each in self.objects for pair in each.enum_sizes):
            if kind.enum and len(kind.enum.labels) != size and self._type_named(name).enum == kind.enum:
                self.differs(f"the enum {name} has other labels here than on the source", "list them instead")

    def call(self, function: SourceFunction) -> None:
        """Check the call of a source's function."""
        self.caveats.functions.add(function.oid)
        self.caveats.differences.update(f"in {function}, {each}" for each in function.differences)
        results = {each.type_name.replace('"', "") for each in function.outputs}
        for schema, name in (pair for each in self.objects for pair in each.collated_domains):
            if f"{schema}.{name}" in results:
                self.differs(
                    f"{function} lacks the collation of the domain {name} here", "return its base type"
                )

    def _casts_within(self, name: str, operands: Sequence[Value], result: Value) -> None:
        """Check the casts that built-in functions look up when they run."""
        if name in _CAST_TO_TEXT and result.type == TEXT:
            for each in operands:
                self.cast(each, result)
        elif "json" in name and result.type.name in ("json", "jsonb"):
            for cast in self._casts:
                if cast.target == "json" and "." in cast.source and self._contains(operands, cast.source):
                    self.caveats.differences.add(replacement_cause("cast", cast))

    def cast(self, value: Value, result: Value | None, contexts: str = "eai") -> None:
        """Check a conversion. Without a `result`, it can be one to any type."""
        for each in self._casts:
            is_from = each.context in contexts and self._has_type(value, each.source)
            if is_from and (result is None or self._has_type(result, each.target)):
                self.caveats.differences.add(replacement_cause("cast", each))
        if result and result.type.is_array and value.type.element != UNKNOWN:
            self.cast(Value.of(value.type.element), Value.of(result.type.element), contexts)

    def keys(self, values: Sequence[Value]) -> None:
        """Check values that are sorted, grouped or compared by the default operator class of their type."""
        for each in self._classes:
            if self._contains(values, each.type_name):
                self.caveats.differences.add(replacement_cause("operator class", each.name))

    def test(self, node: Node, symbol: str, left: Value, others: Sequence[Value]) -> list[Value]:
        """Like `operator`, for the one that IN, LIKE or one half of BETWEEN stands for."""
        symbol = _NEGATIONS[symbol] if node in self.negated else symbol
        if self._classes or any(symbol in each.operators for each in self.objects):
            for other in others:
                self.operator(symbol, left, other)
        return self.coerced(symbol, [left, *others])

    def operator(self, symbol: str, *operands: Value, written: Node | None = None) -> list[Value]:
        """Check an operator, whether it is written or implied, and return its `coerced` operands."""
        if self._classes and symbol in (*COMPARISON_SYMBOLS, "@>", "<@", "&&"):
            self.keys([each for each in operands if each.type.category in ("array", "record")])
        is_qualified = written is not None and _is_qualified(written)
        for objects in () if self.is_resolved or is_qualified else self.objects:
            if overloads := objects.operators.get(symbol):
                for each in self._own_operators(overloads, operands):
                    self.caveats.differences.add(replacement_cause("operator", each, symbol))
                if all(each.type == RECORD for each in operands):
                    for fields in zip(*(each.items for each in operands), strict=False):
                        self.operator(symbol, *fields)
        return self.coerced(symbol, operands, written)

    def _own_operators(
        self, overloads: Sequence[SourceFunction], operands: Sequence[Value]
    ) -> Iterator[SourceFunction]:
        """Yield those of the source's own operators that it could choose."""
        schemas = [each.schema for each in CLOCK.get().path.listed(implicit=True)]
        visible = [x for x in overloads if x.schema in schemas and len(x.parameters) == len(operands)]
        own = [each for each in visible if not each.is_built_in and self._accepts(each, operands)]
        if not own:
            return
        yield from (each for each in own if not self._has_known_types(each))
        known = list(filter(self._has_known_types, visible))
        # An untyped operand has the type of the other, if that matches an operator exactly.
        typed = [each for each in operands if each.type != UNKNOWN]
        if len(typed) == 1 and any(self._takes_only(each, typed[0]) for each in known):
            operands = typed * len(operands)
        call = Node("function", expressions=[Node("null") for _ in operands])
        by_schema = [[each for each in known if each.schema == schema] for schema in schemas]
        for match in best_overloads(call, operands, by_schema, self._type_named, self.domain_named):
            if not match.function.is_built_in:
                yield match.function

    def _has_known_types(self, operator: SourceFunction) -> bool:
        names = [each.type_name for each in operator.parameters]
        return all(each in POLYMORPHIC or self._type_named(each) != RECORD for each in names)

    def _takes_only(self, operator: SourceFunction, value: Value) -> bool:
        names = [each.type_name for each in operator.parameters]
        return all(self._has_type(value, x) and self.domain_named(x) in ("", value.domain) for x in names)

    def _accepts(self, operator: SourceFunction, operands: Sequence[Value]) -> bool:
        pairs = list(zip(operands, (each.type_name for each in operator.parameters), strict=True))
        lacking = [
            (x, name) for x, name in pairs if name not in POLYMORPHIC and self._type_named(name) == RECORD
        ]
        if lacking and not any(self._has_type(*each) for each in lacking):
            return False
        return all(
            name in POLYMORPHIC or self._has_type(x, name) or is_implicit(x.type, self._type_named(name))
            for x, name in pairs
        )

    # Relations

    def with_domains(self, relation: TableSchema, columns: tuple[Value, ...]) -> tuple[Value, ...]:
        """Return the columns of a table or view with their domains."""
        if not self._domains:
            return columns
        if not (relation.followed or SOURCE_VIEW in dict(relation.options)):
            return tuple(replace(each, domain=UNTRACKED) for each in columns)
        for objects in self.objects:
            if domains := objects.domain_columns.get(relation.name.removesuffix(GENERATED_VIEW)):
                return tuple(replace(each, domain=domains.get(each.name, "")) for each in columns)
        return columns

    def relation(self, relation: TableSchema, statement: Node | None, *, is_only: bool) -> None:
        """Check a table or view that a statement reads."""
        self._reads.append((relation, is_only))
        name = relation.name.removesuffix(GENERATED_VIEW)
        for objects in self.objects:
            missing = set(objects.unpublished_columns.get(name, ())).difference(relation.column_names)
            for column in _mentioned(missing, statement) if missing and statement else ():
                self.differs(
                    f'"{name}" lacks its column "{column}" here', "publish that, or qualify the name"
                )
        for view in self._views_within(relation):
            if self.setters:
                self._view_in_function(view)
            if not self.is_view:  # The other view can change without this one.
                self.caveats.settings |= Caveats.of(view).settings

    def _views_within(self, relation: TableSchema) -> list[TableSchema]:
        below = (self._schemas[name] for name in sources_of(self._schemas, [relation]))
        return [each for each in (relation, *below) if each.view]


def check_settings_read(view: TableSchema, schemas: Mapping[str, TableSchema], *, can_expose: bool) -> None:
    """Raise unless the session has the settings that a view reads, or the source lacks them too."""
    path = CLOCK.get().path
    for entry in (view, *(schemas[name] for name in sources_of(schemas, [view]))):
        for each in settings_read(entry.view) if entry.view else ():
            if can_expose and each.name not in dict(path.exposed):
                raise UnexposedSettingError(each.name)
            if each.value(schemas) is not None:
                continue
            if each.kind != "optional":
                message = f'unrecognized configuration parameter "{each.name}"'
                raise PostgresError("42704", message, hint=f'The view "{entry.name}" reads it. Set it first.')
            require_unset(schemas, path.alias, each.name)


def _is_qualified(node: Node) -> bool:
    """Return whether an operator or a function is written with ``pg_catalog``. NULLIF stands for ``=``."""
    if node.key == "function":
        return bool(node.value == BUILT_IN and node.this != "nullif")
    return bool(node.args.get("is_qualified"))


def _mentioned(columns: set[str], statement: Node) -> set[str]:
    """Return the missing columns that a statement can mean, although it has no error without them."""
    nodes = list(statement.walk())
    if any(each.key == "join" and each.args.get("method") for each in nodes):
        return columns
    return columns & {each.name for each in nodes if each.key == "column" and not each.table}
