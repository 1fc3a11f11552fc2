"""Binds function calls, with the clauses of aggregates and window functions."""

import re
from abc import ABC
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from crescando.common.lazy import lazy_import
from crescando.compute.functions import plugins
from crescando.errors import PostgresError
from crescando.schema import ColumnDef
from crescando.sql.aggregates import SIGNATURES
from crescando.sql.postgres import functions, locales, meanings, rules, values
from crescando.sql.postgres.bound_values import resolved
from crescando.sql.postgres.expressions import without_text_cast
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.shared_draws import SEQUENCE_FUNCTIONS, SERIAL_SEQUENCE
from crescando.sql.postgres.source_calls import SourceCalls
from crescando.sql.postgres.system import ClientFunction, needs_server
from crescando.sql.postgres.types import (
    BOOL,
    FLOAT8,
    INT8,
    INTERVAL,
    NUMERIC,
    RECORD,
    TEXT,
    UNKNOWN,
    Type,
    type_of,
)
from crescando.sql.postgres.values import Value, converted, required, scalar
from crescando.sql.tree import BUILT_IN, Node, binary, function, literal

if TYPE_CHECKING:
    from crescando.sql.postgres import arrays, branches, overloads, sequences, supplements, variadic
    from crescando.sql.postgres.families import datetimes, intervals
    from crescando.sql.postgres.json_groups import equality_key
    from crescando.sql.postgres.overloads import missing
    from crescando.sql.postgres.sets import as_value, unnested
    from crescando.sql.postgres.settings import version_string
else:
    lazy_import(
        globals(),
        "crescando.sql.postgres",
        "arrays",
        "branches",
        "overloads",
        "sequences",
        "supplements",
        "variadic",
    )
    lazy_import(globals(), "crescando.sql.postgres.families", "datetimes", "intervals")
    lazy_import(globals(), "crescando.sql.postgres.json_groups", "equality_key")
    lazy_import(globals(), "crescando.sql.postgres.overloads", "missing")
    lazy_import(globals(), "crescando.sql.postgres.sets", "as_value", "unnested")
    lazy_import(globals(), "crescando.sql.postgres.settings", "version_string")

_OF_SERVER = re.compile(r"pg_.*|current_.*|(?:session_)?user|version|set_config")
"""The usual functions of a `SystemCatalog`, for the error if there is none."""


def is_built_in(name: str) -> bool:
    """Return whether the dialect has a function of this name, or reserves the name for the server."""
    return functions.is_known(name) or name in rules.SETS or bool(_OF_SERVER.fullmatch(name))


class CallBinder(SourceCalls, ABC):
    """The part of the binder for calls."""

    has_effects = False
    """Whether a volatile function has been called, which can change the results of later calls."""

    def call(self, node: Node) -> Value:
        """See `ScalarBinder.call`."""
        name = node.this
        if found := self.source_call(node):
            return self.source_value(found)
        if self.source and self.source.setters and (configured := self.configured_value(node)):
            return configured
        if self.source and self.source.is_view and (of_reader := self.reader_value(node)):
            return of_reader
        if any(each.key == "named" for each in node.expressions):
            node = node.copy(expressions=_positional(node))
        if node.args.get("is_variadic"):
            _check_plain(node.copy(is_variadic=False))
            value = variadic.called(name, self.listed(node.expressions))
            return replace(value, name=name, is_name_weak=False)
        if not node.expressions and (
            time := datetimes.later_clock(name, self.inputs, is_embedded=not self.system)
        ):
            return replace(time, name=name)
        if expression := _abbreviated(node):
            return replace(self._bound(expression), name=name, is_name_weak=False)
        if name in SEQUENCE_FUNCTIONS or (name == SERIAL_SEQUENCE and not self.system):
            _check_plain(node)
            return sequences.bind_call(self, node)
        if not (functions.is_known(name) or supplements.is_known(name)):
            if self.system and name in self.system.functions:
                return self._of_system(name, self.system.functions[name], node)
            if known := next((y for x, y in self.scope.joined_sets if x.equals(node)), None):
                self._operands.append(known)  # It stands for the arguments, whose collation it has.
                return known
            if sets := self.sets(node):
                rows = [unnested(each) for each in sets]
                if len(rows) > 1 and not rows[0].name:
                    raise _missing(node)
                return as_value(name, rows)
            if not self.system and _OF_SERVER.fullmatch(name):
                return self._without_server(node)
            if plugin := plugins.named(name):
                return self._of_plugin(plugin, node)
            raise _missing(node)
        if not functions.is_aggregate(name) or "over" in node.args:
            return self._called(name, node)
        levels = self.scope.levels()
        before = [each.n_references for each in levels]
        value = self._called(name, node)
        # An aggregate belongs to the innermost query whose columns it names.
        owner = next((x for x, n in zip(levels, before, strict=True) if x.n_references > n), self.scope)
        owner.has_aggregate = True
        self.scope.has_outer_aggregate |= owner is not self.scope
        return value

    def sets(self, node: Node) -> list[Value] | None:
        """Bind a call as one array per column, if its function returns a set."""
        name = node.this
        if name in rules.SETS:
            _check_plain(node)
            arguments = self.listed(node.expressions)
            if self.source:
                arguments = self._coerced(node, arguments)
            meanings.refuse_records(name, arguments)
            columns: list[Value] | None = rules.SETS.apply(name, name, arguments)
            if columns is None:
                raise missing(name, arguments)
            return columns
        return [
            replace(self._of_system(name, entry, node), name=key.partition(".")[2])
            for key, entry in (self.system.functions.items() if self.system else ())
            if key.startswith(f"{name}.")
        ]

    def _coerced(self, call: Node, arguments: list[Value]) -> list[Value]:
        """Apply `SourceChecks.coerced` to the operands last bound, from which the result has its meaning."""
        assert self.source
        coerced = self.source.coerced(call.this, arguments, call)
        self._operands[len(self._operands) - len(arguments) :] = coerced
        return coerced

    def _without_server(self, node: Node) -> Value:
        """Bind ``version`` and the functions for queries of ``information_schema``; refuse the others."""
        name = node.this
        if name == "version" and not (node.expressions or self.inputs.is_stored):
            _check_plain(node)
            return replace(values.cast(literal(version_string()), Type("text")), name=name)
        if name not in ("current_schema", "current_database") or node.expressions or self.inputs.is_stored:
            raise needs_server(name)
        _check_plain(node)
        value = self.names.current_schema() if name == "current_schema" else self.names.path.database
        return replace(values.cast(literal(value), Type("name")), name=name)

    def _of_system(self, name: str, entry: ClientFunction, node: Node) -> Value:
        """Bind a function of the server. With constant arguments, it is evaluated in advance."""
        _check_plain(node)
        nodes = list(map(without_text_cast, node.expressions))
        arguments = self.listed(node.expressions)
        pairs = list(zip(arguments, entry.arguments, strict=False))
        if not entry.n_required <= len(arguments) <= len(entry.arguments) or not all(
            x.type.category in (kind.category, "string", "unknown") or kind == TEXT for x, kind in pairs
        ):
            raise missing(name, arguments)
        self.has_effects |= entry.is_volatile
        # In CASE, an error must wait until its branch is taken.
        is_late = self.has_effects or entry.reads_schemas or (nodes and self.n_cases)
        if is_late or any(
            x.key not in ("string", "literal") or y.is_alias for x, (_, y) in zip(nodes, pairs, strict=True)
        ):
            bound = [_argument(*pair).node for pair in pairs]
            return Value(
                entry.node(name, bound, entry.result, is_volatile=self.has_effects), entry.result, name
            )
        strings = [str(x.value).lower() if x.key == "literal" else x.value for x in nodes]
        index = self.inputs.derive(partial(_evaluated, entry, tuple(strings)))
        return replace(values.cast(Node("placeholder", -1, index), entry.result), name=name)

    def _of_plugin(self, plugin: plugins.Definition, node: Node) -> Value:
        """Bind a function plug-in."""
        _check_plain(node)
        name, arguments, [signature] = node.this, self.listed(node.expressions), plugin.signatures
        meanings.refuse_records(name, arguments)
        wanted = [type_of(ColumnDef("", each)) for each in signature.arguments]
        given = [each.type for each in arguments]
        if len(given) != len(wanted) or not all(map(overloads.is_lenient, given, wanted)):
            raise missing(name, arguments)
        nodes = [scalar(converted(*pair)).node for pair in zip(arguments, wanted, strict=True)]
        call = function(name, *nodes)
        call.value = plugin.declared_types  # The planner verifies them.
        self.plugin_types.setdefault(name, plugin.declared_types)
        return Value(call, type_of(ColumnDef("", signature.result)), name)

    def _counted_row(self, row: Value, *, is_distinct: bool) -> Value:
        """Return what to count for a table's row, which is NULL where an outer join found no match."""
        if not is_distinct and (known := next((each for each in row.items if each.is_required), None)):
            return known
        if not is_distinct and row.absence:
            present = Node("if", this=Node("not", this=row.absence), true=literal(True))
            return Value(Node("case", ifs=[present]), BOOL)
        if any(each.has_null_rows for each in self.scope.levels()):
            raise unsupported("this count of whole rows in an outer join", "Count the join column.")
        return row

    def _called(self, name: str, node: Node) -> Value:
        args = node.args
        is_star = [each.key for each in node.expressions] == ["star"]
        if is_star and name != "count":
            raise PostgresError("42883", f"function {name}(*) does not exist", hint="Only count takes *.")
        nodes = node.expressions
        if name == "coalesce":
            arguments = branches.coalesced(list(map(self.branch, nodes)), self.inputs)
        else:
            arguments = [Value(nodes[0], INT8)] if is_star else self.listed(nodes)
            if self.source and not is_star:
                arguments = self._coerced(node, arguments)
        meanings.refuse_records(name, arguments)
        clauses: dict[str, Any] = {}
        if "filter" in args:
            clauses["filter"] = Node("where", this=self.condition(args["filter"].this, "FILTER"))
        if name == "count" and [x.type for x in arguments] == [RECORD] and nodes[0].unnest().key == "column":
            arguments = [self._counted_row(arguments[0], is_distinct="distinct" in args)]
        if "within" in args and name in ("rank", "dense_rank", "percent_rank", "cume_dist"):
            raise unsupported(f"{name} with WITHIN GROUP", "Count the preceding rows with FILTER.")
        is_ordered_set = name in SIGNATURES and SIGNATURES[name].is_ordered_set
        if ("within" in args) != is_ordered_set and not (name == "mode" and len(nodes) == 1):
            problem = "cannot have" if "within" in args else "requires"
            raise PostgresError("42809", f"{name} {problem} WITHIN GROUP")
        if "nulls" in args:
            if name not in SIGNATURES or SIGNATURES[name].method not in ("neighbor", "frame row"):
                raise PostgresError("42809", f"{name} cannot have {args['nulls'].upper()}")
            clauses["nulls"] = args["nulls"]
        if "within" in args:
            return self._ordered_set(name, arguments, node, clauses)
        if over := args.get("over"):
            clauses["over"] = self.window(over) if over.start >= 0 else over
        if "distinct" in args:
            clauses["distinct"] = True
            if name == "count":
                arguments = [replace(each, node=equality_key(each)) for each in arguments]
            elif name not in meanings.EXTREMES and any(meanings.is_loose(x.meaning) for x in arguments[:1]):
                raise unsupported(f"{name} with DISTINCT on case-insensitive strings", "Use a subquery.")
        if order := self._order(args.get("order")):
            clauses["order"] = order
            if "distinct" in args and name == "array_agg":
                self._require_arguments(args["order"], arguments)

        is_built = False

        def call(stored: str, converted: Sequence[Value]) -> Node:
            nonlocal is_built
            is_built = True
            # Without sort keys, the store puts distinct strings in the order of their code points.
            is_sorted = stored == "array_agg" or (
                stored == "string_agg" and self.collation and not _has_subquery(converted[0])
            )
            if is_sorted and "distinct" in clauses and not order:
                # PostgreSQL finds duplicates by sorting.
                ascending = Node("ordered", desc=False, nulls_first=False)
                values = _sorted_fields(arguments if stored == "array_agg" else arguments[:1])
                clauses["order"] = Node("order", expressions=[self.sort_key(x, ascending) for x in values])
            return Node(
                "function", node.start, this=stored, expressions=[x.node for x in converted], **clauses
            )

        value = functions.called(name, arguments[::-1] if name == "position" else arguments, call)
        if clauses and not is_built:
            raise PostgresError("42809", f"{name} is not an aggregate function")
        if self.collation and name in ("to_char", "to_number"):
            value = locales.with_formats(value, arguments[1], locales.source_formats(self.schemas))
        shown = "" if name.startswith("is json") else name.partition(" ")[0]  # See `parser.sql_json`.
        return replace(value, name=shown, is_name_weak=False, literal=None)

    def _require_arguments(self, order: Node, arguments: Sequence[Value]) -> None:
        def columns(given: Sequence[Value]) -> set[str]:
            return {x.name for each in given for x in each.node.parts() if x.key == "column"}

        if columns(self.listed([each.this for each in order.expressions])) - columns(arguments):
            message = "in an aggregate with DISTINCT, ORDER BY expressions must appear in argument list"
            raise PostgresError("42P10", message)

    def _ordered_set(
        self, name: str, arguments: Sequence[Value], node: Node, clauses: dict[str, Any]
    ) -> Value:
        key, *others = node.args["within"].expressions
        if others or "over" in node.args or node.args.get("order") or "distinct" in node.args:
            raise unsupported(f"{name} with several sort keys, OVER, ORDER BY or DISTINCT")
        value = scalar(self.expression(key.this))
        meanings.refuse_records(name, [value])
        if len(arguments) != (name != "mode"):
            raise missing(name, [*arguments, value])
        if name == "mode":
            order = Node("order", expressions=[self.sort_key(value, key)])
            kind = value.type if value.type.name == "bpchar" else value.type.base
            return Value(function("first_mode", value.node, order=order, **clauses), kind, name)
        is_duration = name == "percentile_cont" and value.type.category in ("interval", "clock")
        if name == "percentile_cont":
            value = converted(value, INTERVAL) if is_duration else required(value, FLOAT8, name)
        within = Node("order", expressions=[self.sort_key(value, key, has_nulls=False)])
        has_key = meanings.has_strings(value.type) and meanings.has_key(value.meaning, is_ordered=True)
        meaning = value.meaning if has_key else None
        if meaning:
            within.expressions[0].args["this"] = meanings.reversible_key(value, meaning).node
        elif within.expressions[0].this is not value.node and value.type.category != "enum":
            raise unsupported(f"{name} of type {value.type}")

        def percentile(fraction: Value) -> Value:
            if fraction.is_null:
                return converted(values.NULL, value.type.base)
            given = fraction.bare or converted(fraction, FLOAT8).bare or converted(fraction, FLOAT8).node
            if is_duration:
                node = intervals.interpolated(value.node, given, clauses, is_descending=key.args["desc"])
                return Value(node, INTERVAL, name)
            call = function(name, resolved(given), within=within, **clauses)  # It is part of the shape.
            if enum := value.type.enum:
                call = function("enum_label", call, literal(enum.argument))
            elif meaning:
                call = meanings.restored(call, value.type, meaning).node
            return Value(call, value.type.base, name)

        if not arrays.is_array(fractions := arguments[0]):
            result = percentile(fractions)
            if not fractions.is_null:
                return result
        elif (fractions := arrays.with_items(fractions)).is_listed:
            result = scalar(Value.of(value.type.array, items=list(map(percentile, fractions.items))))
        else:
            raise unsupported(f"{name} of a computed array", "Write ARRAY[...] or a literal.")
        has_rows = binary(function("count", value.node, **clauses), ">", literal(0))
        return Value(Node("case", ifs=[Node("if", this=has_rows, true=result.node)]), result.type, name)

    def distinct_key(self, value: Value) -> Node:
        """Return a key of DISTINCT ON or PARTITION BY."""
        if self.source:
            self.source.keys([value])
        return equality_key(value)

    def sort_key(self, value: Value, ordered: Node, *, has_nulls: bool = True) -> Node:
        """Return a sort key with its direction and PostgreSQL's place for NULL."""
        if self.source:
            self.source.keys([value])
        key = values.keyed(value, is_ordered=True)
        if value.meaning and value.meaning.source_type != meanings.MONEY:
            self.collations_used.add(value.meaning.collation)
        if key is not value and value.node.key == "literal" and type(value.node.value) is int:
            raise unsupported(f"sorting of a set operation by {value.type}", "Sort it in an outer query.")
        # With the store's own place for NULL, the scan sorts by one key instead of two.
        is_first = ordered.args["nulls_first"] if has_nulls else not ordered.args["desc"]
        return Node("ordered", this=key.node, desc=ordered.args["desc"], nulls_first=is_first)

    def _order(self, node: Node | None) -> Node | None:
        """Bind the ORDER BY of an aggregate or window."""
        if node is None:
            return None
        return Node(
            "order", expressions=[self.sort_key(scalar(self.expression(x.this)), x) for x in node.expressions]
        )

    def window(self, node: Node) -> Node:
        """Bind a window definition."""
        args = dict(node.args)
        if keys := args.get("partition_by"):
            args["partition_by"] = [self.distinct_key(scalar(x)) for x in self.listed(keys)]
        args["order"] = self._order(args["order"])
        if frame := args.get("frame"):
            args["frame"] = frame.copy()
            args["frame"].args.update(
                {end: self._frame_bound(frame.args[end], node) for end in ("low", "high")}
            )
        return Node("window", node.start, **args)

    def _window_order(self, window: Node) -> Node | None:
        """Return the ORDER BY of a window, which it can have from the named one that it extends."""
        for each in reversed(self.scope.windows):
            if not window.args["order"] and each.name == window.alias:
                window = each
        order: Node | None = window.args["order"]
        return order

    def _frame_bound(self, node: Node, window: Node) -> Node:
        if node.this is None:
            return node
        n_references = self.scope.n_references
        offset, order = self.expression(node.this), self._window_order(window)
        has_columns = self.scope.n_references > n_references
        if window.args["frame"].value == "range" and order:
            key = self.expression(order.expressions[0].this)
            is_temporal = key.type.category in ("time", "clock", "interval")
            if is_temporal and has_columns:
                raise PostgresError("42P10", "argument of RANGE must not contain variables")
            is_later = (node.value.upper() == "FOLLOWING") != order.expressions[0].args["desc"]
            rule = "later frame bound" if is_later else "earlier frame bound"
            if is_temporal and (found := overloads.bound(rule, [key, offset])):
                return Node("bound", -1, node.value, this=found.node)
            if key.type.is_float and offset.type.name in ("unknown", "numeric"):
                offset = converted(offset, FLOAT8)
            elif key.type.name == "numeric" and offset.type == UNKNOWN:
                offset = converted(offset, NUMERIC)
        offset = converted(offset, INT8) if offset.type == UNKNOWN else scalar(offset)
        return Node("bound", -1, node.value, this=offset.bare or offset.node)


def _abbreviated(call: Node) -> Node | None:
    """Return the expression for which a call such as ``ifnull`` or ``array_get`` stands."""
    match call.this, call.expressions:
        case "if", [test, chosen, other]:
            _check_plain(call)
            return Node("case", call.start, ifs=[Node("if", this=test, true=chosen)], default=other)
        case "ifnull", [_, _] as operands:
            _check_plain(call)
            return Node("function", call.start, BUILT_IN, this="coalesce", expressions=operands)
        case "array_of", [_, *_] as items:
            _check_plain(call)
            return Node("array", call.start, expressions=items)
        case "array_get", [array, index]:
            _check_plain(call)
            return Node("subscript", call.start, this=array, expressions=[index])
        case "array_has", [array, item]:
            _check_plain(call)
            return Node("eq", call.start, this=item, expression=Node("any", this=Node("paren", this=array)))
    return None


def _sorted_fields(arguments: Sequence[Value]) -> list[Value]:
    """Return the values by which the arguments of an aggregate sort. A row sorts by its fields."""
    keys: list[Value] = []
    for each in arguments:
        if each.type != RECORD:
            keys.append(scalar(each))
            continue
        if each.absence and each.absence.key != "literal":
            keys.append(Value(each.absence, BOOL))
        keys += _sorted_fields(each.items)
    return keys


def _has_subquery(value: Value) -> bool:
    """Return whether DuckDB would take a copy of a value, as a sort key, for another expression."""
    return any(each.key == "select" for each in value.node.parts())


def _evaluated(entry: ClientFunction, strings: Sequence[str], _parameters: list[Any], session: object) -> Any:
    return entry.evaluate(session, strings)


def _argument(value: Value, kind: Type) -> Value:
    value = scalar(converted(value, kind))
    return values.cast(value.node, TEXT) if kind.data_type.is_packed else value


def _positional(call: Node) -> list[Node]:
    """Put named arguments into their positions."""
    defaults = rules.PARAMETERS.get(call.this, {})
    given = {
        x.value if x.key == "named" else name: x.this if x.key == "named" else x
        for x, name in zip(call.expressions, defaults, strict=False)
    }
    nodes = [each for each in (defaults | given).values() if each is not None]
    if (
        len(given) < len(call.expressions)
        or not given.keys() <= defaults.keys()
        or len(nodes) < len(defaults)
    ):
        raise PostgresError("42883", f"function {call.this} does not take these named arguments")
    return nodes


def _missing(call: Node) -> PostgresError:
    return PostgresError("42883", f"function {call.this} does not exist or is not supported")


def _check_plain(call: Node) -> None:
    if any(value for name, value in call.args.items() if name not in ("this", "expressions")):
        raise PostgresError("42809", f"{call.this} is not an aggregate function")
