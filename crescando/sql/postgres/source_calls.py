"""Binds the calls of a source's SQL functions, by binding their bodies in their place.

A body that is one expression becomes an expression of the caller, and any other a subquery. The body is
bound with the caller's `used`, so the privileges on its tables are checked like the caller's own.
"""

import re
from abc import ABC
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache, partial
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from crescando.catalog.source_functions import BUILT_IN_SCHEMA, Parameter, SourceFunction, functions_of
from crescando.catalog.sources import generated_view
from crescando.common.lazy import lazy_import
from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql.clock import CLOCK
from crescando.sql.postgres import locales, meanings, rules
from crescando.sql.postgres.bound_values import Meaning, Strength
from crescando.sql.postgres.expressions import ScalarBinder, without_text_cast
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.scope import BoundQuery, Scope, columns_of, numbered, select_list, selected_from
from crescando.sql.postgres.shared_draws import (
    SEQUENCE_FUNCTIONS,
    drawn_once,
    is_volatile,
    new_number,
    shared_draws,
)
from crescando.sql.postgres.stages import SubqueryStage, children_of, is_lost, reads_rows, volatile_argument
from crescando.sql.postgres.types import BOOL, BPCHAR, INT8, RECORD, TEXT, UNKNOWN, Type
from crescando.sql.postgres.values import NULL, Value, assigned, cast, converted, range_checked, scalar
from crescando.sql.search_path import Name
from crescando.sql.tree import BINARY, BUILT_IN, QUERIES, Node, connected, function, literal

if TYPE_CHECKING:
    from crescando.sql import reader_values
    from crescando.sql.postgres import arrays, source_bodies, source_domains, source_overloads
    from crescando.sql.postgres.branches import combines_rows
    from crescando.sql.postgres.overloads import missing
    from crescando.sql.postgres.sets import unnested
    from crescando.sql.postgres.source_checks import parsed_type
else:
    lazy_import(globals(), "crescando.sql", "reader_values")
    lazy_import(
        globals(), "crescando.sql.postgres", "arrays", "source_bodies", "source_domains", "source_overloads"
    )
    lazy_import(globals(), "crescando.sql.postgres.branches", "combines_rows")
    lazy_import(globals(), "crescando.sql.postgres.overloads", "missing")
    lazy_import(globals(), "crescando.sql.postgres.sets", "unnested")
    lazy_import(globals(), "crescando.sql.postgres.source_checks", "parsed_type")

NESTED_CALLS_MAX = 200
"""The calls within one call of a statement, at any depth."""

TOKENS_MAX = 100_000
"""The total size of the bodies that one statement expands."""

_COPIED_NODES_MAX = 1_000
"""A larger argument is computed in a subquery instead of being repeated."""


class SourceCall(NamedTuple):
    """A call at an offset, with one argument for each parameter."""

    function: SourceFunction
    arguments: list[Value]
    polymorphic: Mapping[str, Type]
    start: int


class SourceCalls(ScalarBinder, ABC):
    """The part of the binder for the functions of a source."""

    _callers: tuple[SourceFunction, ...] = ()
    _n_tokens = _n_nested = 0

    # Resolution

    def source_call(self, node: Node) -> SourceCall | None:
        """Resolve a call, or return None if it is not one of a source's function."""
        if not (source := self.source):
            return None
        by_schema = self._overloads(node.this, is_resolved=source.is_resolved or node.value == BUILT_IN)
        overloads = [each for group in by_schema for each in group]
        if all(each.is_built_in for each in overloads):
            return None
        n_operands, size = len(self._operands), self.size
        written = [each.this if each.key == "named" else each for each in node.expressions]
        arguments = self.listed([each for each in written if each.key != "star"])
        plain = Node("function", **node.args | {"expressions": node.expressions[: len(arguments)]})
        arguments = [replace(each, domain=source.domain_of(each)) for each in arguments]
        matches = source_overloads.best_overloads(
            plain, arguments, by_schema, self._type_named, source.domain_named
        )
        own = [each for each in matches if not each.function.is_built_in]
        if not matches or (len(overloads) > 1 and not self._is_exact(matches[0], arguments)):
            for each in arguments:  # An implicit cast can make another overload fit.
                source.cast(each, None, "i")
        if not matches and not any(each.is_built_in for each in overloads):
            raise missing(node.this, arguments)
        if len(own) == len(matches) > 1:
            message = f"function {node.this}({', '.join(str(each.type) for each in arguments)}) is not unique"
            raise PostgresError("42725", message, hint="Add a cast.")
        if not own or len(matches) > 1:
            for rival in own:
                source.differs(f"the source may call its function {rival.function}", "cast the arguments")
            del self._operands[n_operands:]
            self._charge(self.size - size)  # The arguments will be bound again.
            return None
        [match] = own
        source.call(match.function)
        if match.function.problem:
            raise source_bodies.OmittedFunctionError(match.function, match.function.problem)
        if any(y for x, y in node.args.items() if x not in ("this", "expressions", "is_variadic")):
            raise PostgresError("42809", f"{node.this} is not an aggregate function")
        self.source_calls.add(node)
        completed = self._completed(match, arguments, node.start)
        return SourceCall(match.function, completed, match.polymorphic, node.start)

    def _is_exact(self, match: source_overloads.Match, arguments: Sequence[Value]) -> bool:
        wanted = [self._type_named(match.function.parameters[each].type_name) for each in match.positions]
        return [each.oid for each in wanted] == [each.type.oid for each in arguments]

    def configured_value(self, node: Node) -> Value | None:
        """Bind a call whose value a SET clause determines, or check one that the clause does not reach."""
        assert self.source
        setters = self.source.setters
        if node.this == "current_schema" and not node.expressions and "search_path" in setters:
            self.source.note_search_path()
            schemas = self.source.schemas_on(CLOCK.get().path)
            return replace(cast(literal(schemas[0]) if schemas else NULL.node, Type("name")), name=node.this)
        if node.this not in ("current_setting", "set_config") or not node.expressions:
            return None
        name, *flags = map(without_text_cast, node.expressions)
        affected = [each for each in setters if name.key != "string" or name.value.lower() == each]
        if affected and node.this == "set_config":  # A local change would have to end with the call.
            raise source_bodies.OmittedFunctionError(
                setters[affected[0]], f"set_config can change its SET {affected[0]}"
            )
        is_constant = name.key == "string" and all(each.key == "literal" for each in flags)
        if affected == ["search_path"] and is_constant:
            self.listed(node.expressions)
            return replace(cast(literal(setters["search_path"].search_path), TEXT), name=node.this)
        self.source.session_values(affected, "current_setting")
        return None

    def reader_value(self, node: Node) -> Value | None:
        """Bind a function of the session in a view of the source; see `reader_values`."""
        if not node.expressions and (found := reader_values.FUNCTIONS.get(node.this)):
            return replace(cast(literal(found.marker), Type("name")), name=node.this)
        if node.this != "current_setting" or len(node.expressions) not in (1, 2):
            return None
        name, *flags = map(without_text_cast, node.expressions)
        if (
            name.key != "string"
            or not re.fullmatch(r"[\w.$]+", name.value)
            or any(x.key != "literal" for x in flags)
        ):
            raise unsupported("current_setting with a computed argument in a view")
        self.listed(node.expressions)
        kind = "optional" if flags and flags[0].value else "setting"
        marker = reader_values.ReaderValue(kind, name.value.lower()).marker
        return replace(cast(literal(marker), TEXT), name=node.this)

    def _overloads(self, name: str, *, is_resolved: bool) -> list[list[SourceFunction]]:
        """Return the functions of a name in each schema that it can refer to."""
        found = next(filter(None, (functions_of(each).get(name) for each in self.mirrors)), None)
        if not found:
            return []
        schemas = [each.schema for each in CLOCK.get().path.listed(implicit=True)]
        if is_resolved:
            schemas = [BUILT_IN_SCHEMA]
        elif self.source and len({each.schema for each in found}) > 1:
            self.source.note_search_path()
        qualified = [each for each in found if each.name != name]
        return [qualified] if qualified else [[x for x in found if x.schema == each] for each in schemas]

    def _type_named(self, name: str) -> Type:
        """Return a type of a signature. One that the store lacks counts as a row."""
        try:
            return self._converted(NULL, name, {}).type
        except PostgresError:
            return RECORD

    def _converted(self, value: Value, type_name: str, polymorphic: Mapping[str, Type]) -> Value:
        if type_name in source_overloads.POLYMORPHIC:
            if type_name not in polymorphic and value.type == UNKNOWN:
                message = "could not determine polymorphic type because input has type unknown"
                raise PostgresError("42804", message)
            return replace(converted(value, polymorphic.get(type_name, value.type)), meaning=value.meaning)
        target = locales.source_type_name(parsed_type(type_name), self.names, is_resolved=True)
        if target.args.get("is_defined"):
            return self.cast_to_named(value, target)
        meaning = meanings.typed(value.meaning) if meanings.has_meaning(target.value) else None
        if target.value == value.type.base == BPCHAR:  # Only the length restores the padding.
            return replace(value, type=value.type._replace(only_pads=value.type.length > 0), meaning=meaning)
        return replace(converted(value, target.value), meaning=meaning)

    def _domain(self, type_name: str, arguments: Sequence[Value]) -> str:
        """Return the `Value.domain` of a parameter or result. A polymorphic one depends on the arguments."""
        if type_name in source_overloads.POLYMORPHIC:
            return source_domains.UNTRACKED if any(each.domain for each in arguments) else ""
        return self.source.domain_named(type_name) if self.source else ""

    def _completed(
        self, match: source_overloads.Match, arguments: Sequence[Value], start: int
    ) -> list[Value]:
        """Return the arguments in the order and with the types of the parameters, including the defaults."""
        called, found = match.function, []
        for index, parameter in enumerate(called.parameters):
            given = [x for x, position in zip(arguments, match.positions, strict=True) if position == index]
            kind = match.polymorphic.get(parameter.type_name) or self._type_named(parameter.type_name)
            if kind == RECORD and parameter.type_name not in source_overloads.POLYMORPHIC:
                found.append(self._row_argument(called, parameter, given))
                continue
            if not given:
                default = source_bodies.parse_default(parameter.default, start)
                with self._entered(called, (), default):
                    value = self.expression(default.tree)
            elif match.collects and index == len(called.parameters) - 1:
                value = arrays.of_items(given, kind if kind.is_array else None)
            else:
                [value] = given
            value = self._converted(value, parameter.type_name, match.polymorphic)
            if value.type == RECORD:
                raise unsupported(f"a row as an argument of {called.name}", "Pass its fields.")
            if value.is_listed and any(reads_rows(x.node) or is_volatile(x.node) for x in value.items):
                value = replace(scalar(value), meaning=value.meaning)
            # Only an integer keeps its literal, which rules read as a constant.
            written = value.literal if value.type.is_integer else None
            domain = self._domain(parameter.type_name, given)
            found.append(replace(_computed(value, parameter.name), literal=written, domain=domain))
        return found

    def _row_type(self, type_name: str) -> TableSchema | None:
        """Return the table or view whose row type a signature names."""
        with suppress(PostgresError):
            target = parsed_type(type_name)
            found = None if target.args["is_array"] else self.names.relation(Name.of(target))
            if found and (view := generated_view(self.schemas, found)):
                return self.schema_of(view.name)
            return found
        return None

    def _row_argument(self, called: SourceFunction, parameter: Parameter, given: Sequence[Value]) -> Value:
        """Accept the whole row of a table. Its columns need no conversion, and no single evaluation."""
        if not (table := self._row_type(parameter.type_name)):
            raise source_bodies.OmittedFunctionError(
                called, f"it takes a value of type {parameter.type_name}"
            )
        fields = given[0].items if len(given) == 1 and given[0].type == RECORD else ()
        if [(x.node.key, x.name) for x in fields] != [("column", each) for each in table.column_names]:
            hint = f"Pass the whole row of {parameter.type_name}."
            raise unsupported(f"this row as an argument of {called.name}", hint)
        return given[0]

    # Bodies

    def _charge(self, n_tokens: int) -> None:
        self._n_tokens += n_tokens
        if self._n_tokens > TOKENS_MAX:
            message = f"the functions that the statement calls expand to more than {TOKENS_MAX:,} tokens"
            raise PostgresError("54001", message, hint="Call fewer functions, or nest them less deeply.")

    @contextmanager
    def _entered(
        self, called: SourceFunction, arguments: Sequence[Value], body: source_bodies.ParsedBody
    ) -> Iterator[None]:
        """Let names mean what they do within the body, or a default, of a function."""
        if called in self._callers:
            raise source_bodies.OmittedFunctionError(called, "it is recursive")
        self._n_nested = self._n_nested + 1 if self._callers else 0
        if self._n_nested > NESTED_CALLS_MAX:
            reason = f"it makes more than {NESTED_CALLS_MAX} calls of other functions"
            raise source_bodies.OmittedFunctionError(self._callers[0], reason)
        if any(each.key == "function" and each.this in SEQUENCE_FUNCTIONS for each in body.tree.walk()):
            raise source_bodies.OmittedFunctionError(called, "it uses a sequence")
        self._charge(body.n_tokens)
        caller, clock = self.scope, CLOCK.get()
        saved = self.frame, self.body, self.collated, self._operands, self._callers
        root = self.scope = Scope(caller.without_names(), caller=caller)
        self.frame, self._operands = source_bodies.InlinedCall(called, arguments, root), []
        self.body, self.collated = body.tree, body.collated
        self._callers += (called,)
        assert self.source
        is_default, setters = body.tree.key not in QUERIES, self.source.setters
        if not is_default:  # The caller evaluates a default, before the SET clauses apply.
            self.source.setters = setters | dict.fromkeys(called.settings, called)
            if called.search_path is not None:
                clock = clock._replace(path=clock.path.with_setting(called.search_path))
        was_resolved, self.source.is_resolved = self.source.is_resolved, called.is_parsed or is_default
        outer = CLOCK.get()
        try:
            CLOCK.set(clock)  # Before the block, a `KeyboardInterrupt` would leave it set.
            yield
        except source_bodies.OmittedFunctionError, reader_values.UnexposedSettingError:
            raise
        except PostgresError as error:
            if error.sqlstate.startswith(("0A", "3F", "42")):
                raise source_bodies.cannot_run(called, error) from None
            raise
        finally:
            CLOCK.set(outer)
            self.frame, self.body, self.collated, self._operands, self._callers = saved
            self.scope, self.source.is_resolved, self.source.setters = caller, was_resolved, setters
        caller.has_draws |= root.has_draws
        if root.has_aggregate:  # The store would attribute it to the caller.
            raise source_bodies.OmittedFunctionError(called, "it has an aggregate of its arguments alone")

    def _result(self, call: SourceCall, index: int, value: Value) -> Value:
        """Convert an output of the body to its declared type. One that is stored as text stays so."""
        output = call.function.outputs[index]
        is_foreign = (
            output.type_name not in source_overloads.POLYMORPHIC
            and self._type_named(output.type_name) == RECORD
        )
        if not (is_foreign and meanings.source_type(value)):
            kind = call.polymorphic.get(output.type_name) or self._type_named(output.type_name)
            if self.source:
                self.source.cast(value, Value.of(kind), "ai")
            if call.function.is_procedural and kind != RECORD:
                value = _as_returned(value, kind)
            value = self._converted(value, output.type_name, call.polymorphic)
        return _computed(value, output.name)

    def _query(self, call: SourceCall, body: source_bodies.ParsedBody) -> tuple[Node, list[Value]]:
        """Bind a body as a query with the declared columns. Only that of a set has several rows."""
        called, tree = call.function, body.tree
        is_expression = body.expression or (called.returns_row and not tree.args.get("from_"))
        can_have_rows = not is_expression or self._calls_set(
            x for each in tree.expressions for x in each.walk(_is_query)
        )
        if called.is_procedural and not called.returns_set and can_have_rows:
            # Several rows are an error in PL/pgSQL, as they are in a subquery.
            tree = Node("select", expressions=[Node("subquery", this=tree)])
        needs_limit = not called.returns_set
        written = tree.args.get("limit")
        if needs_limit:
            tree.args["limit"] = Node("limit", expression=_at_most_one(written))
        with self._entered(called, call.arguments, body):
            query = self.query(tree)
            if len(query.outputs) != len(called.outputs):
                message = f"it returns {len(query.outputs)} columns instead of {len(called.outputs)}"
                raise PostgresError("42P13", message)
            tree, outputs = query.converted(lambda index, value: scalar(self._result(call, index, value)))
        is_one_group = query.scope and query.scope.has_aggregate and not query.is_grouped
        if needs_limit and is_one_group and not written and not self._calls_set(body.tree.walk()):
            tree.args.pop("limit", None)  # A limit would make it harder to decorrelate.
        columns = [
            replace(
                each.reference(declared.name),
                meaning=self._meaning(each, declared.type_name),
                domain=self._domain(declared.type_name, call.arguments),
            )
            for each, declared in zip(outputs, called.outputs, strict=True)
        ]
        return tree, columns

    def _calls_set(self, nodes: Iterable[Node]) -> bool:
        """Return whether one of some parsed nodes may call a function that returns a set."""
        names = {each.this for each in nodes if each.key == "function"}
        overloads = (x for each in self.mirrors for name in names for x in functions_of(each).get(name, ()))
        return any(x in rules.SETS for x in names) or any(each.returns_set for each in overloads)

    def _meaning(self, output: Value, type_name: str) -> Meaning | None:
        """Return the meaning of a result, in which the collations of the body do not appear."""
        if not self.collation or not meanings.has_meaning(output.type):
            return None
        kind = self._type_named(type_name)
        declared = output if kind == RECORD else self._converted(NULL, type_name, {})
        return Meaning(self.collation, Strength.DEFAULT, meanings.source_type(declared))

    # Calls in expressions

    def source_value(self, call: SourceCall) -> Value:
        """Bind a call in an expression."""
        called, body = call.function, source_bodies.parse_body(call.function, call.start)
        is_scalar = not (called.returns_set or called.returns_row)
        expression = body.expression if is_scalar else None
        if expression and (combines_rows(expression) or self._calls_set(expression.walk(_is_query))):
            expression = None
        has_subquery = not expression or body.has_subquery
        arguments = list(map(drawn_once, call.arguments))
        staged = [
            (has_subquery and _can_be_captured(each.node))
            or (
                body.count_uses(source_bodies.parameter_names(called, n)) > 1
                and _size(each.node) > _COPIED_NODES_MAX
            )
            for n, each in enumerate(arguments)
        ]
        if has_subquery or any(staged):
            arguments = [self._marked(each, called) for each in arguments]
        stage = SubqueryStage(f"arguments {len(self.scope.levels())}")
        inner = [_from_stage(x, stage) if y else x for x, y in zip(arguments, staged, strict=True)]

        def completed(value: Value) -> Value:
            if called.is_strict and (are_present := _none_is_null(inner, value.node)):
                value = _only_if(are_present, value)
            if any(staged):
                query = Node("select", expressions=select_list([value]), **stage.source(stage.query({})))
                value = value.reference(value.name, Node("subquery", this=query))
            self.size += _size(value.node) // 10
            return _with_unused(value, arguments)

        values = list(map(completed, self._body_values(call._replace(arguments=inner), body, expression)))
        if called.returns_row and not called.returns_set:
            *fields, is_found = values
            return replace(Value.of(RECORD, called.name, fields), absence=_is_null(is_found.node))
        meaning = None if called.returns_row else self._meaning(values[0], called.outputs[0].type_name)
        self.scope.has_source_set |= called.returns_set
        value = unnested(values[0]) if called.returns_set else values[0]
        domain = "" if called.returns_row else self._domain(called.outputs[0].type_name, call.arguments)
        return replace(value, name=called.name, is_name_weak=False, meaning=meaning, domain=domain)

    def _body_values(
        self, call: SourceCall, body: source_bodies.ParsedBody, expression: Node | None
    ) -> list[Value]:
        """Bind a body as one value, a set as an array, or a row as its fields and a flag for having one."""
        called, n_draws = call.function, self.n_draws
        if expression:
            with self._entered(called, call.arguments, body):
                value = self._result(call, 0, self.expression(expression))
                values = [scalar(value) if value.is_listed else value]
        else:
            tree, outputs = self._query(call, body)
            columns = numbered(outputs)
            rows = partial(selected_from, tree, columns)
            if called.returns_set:
                element = Value.of(RECORD, called.name, columns) if called.returns_row else columns[0]
                values = [arrays.of_rows(BoundQuery([element], rows))]
            elif called.returns_row:
                fields = (*columns, Value(literal(True), BOOL, "found"))
                values = [x.reference(x.name, Node("subquery", this=rows([x]))) for x in fields]
            else:
                values = [replace(outputs[0], node=Node("subquery", this=tree))]
        is_repeated = called.returns_row or any(each.labels for each in self.scope.levels())
        subqueries = filter(_is_query, values[0].node.parts())
        if is_repeated and self.n_draws > n_draws and any(map(is_volatile, subqueries)):
            raise source_bodies.OmittedFunctionError(
                called, "its query is volatile, so it can be called only in FROM"
            )
        return values

    def _marked(self, argument: Value, called: SourceFunction) -> Value:
        """Mark an argument that goes into a subquery, so that `stages` can have the caller compute it."""
        scope = self.scope
        while scope.caller:
            scope = scope.caller
        node = argument.node
        if any(each.key == "function" and each.this == "unnest" for each in node.walk(_is_query)):
            hint = "Call the function that returns it in FROM."
            raise unsupported(f"a set as an argument of {called.name}, which has a query,", hint)
        if not scope.is_select and shared_draws(node, scope.argument_mark):
            raise volatile_argument()
        if not reads_rows(node):
            return argument
        scope.argument_mark = scope.argument_mark or new_number()
        return replace(argument, node=Node("paren", -1, scope.argument_mark, this=node), shown=None)

    # Calls in FROM

    def source_rows(self, call: SourceCall, alias: str, *, has_ordinality: bool) -> tuple[Node, list[Value]]:
        """Bind a call as an item of FROM, and return that and its columns."""
        called, level = call.function, len(self.scope.levels())
        stage = SubqueryStage(f"arguments {level}")
        staged = [_can_be_captured(each.node) or is_volatile(each.node) for each in call.arguments]
        inner = [_from_stage(x, stage) if y else x for x, y in zip(call.arguments, staged, strict=True)]
        tree, outputs = self._query(
            call._replace(arguments=inner), source_bodies.parse_body(called, call.start)
        )
        columns = numbered(outputs)
        outputs = [replace(each, name=each.name or alias) for each in columns]
        if has_ordinality:
            position = function("row_number", over=Node("window", 0, order=None))
            outputs.append(Value(position, INT8, "ordinality"))
        result = selected_from(tree, columns, outputs)
        are_present = _none_is_null(inner) if called.is_strict else None
        rows = result.args["from_"].this
        if any(map(source_bodies.is_variable, inner)):
            rows = Node("lateral", this=Node("subquery", this=tree), alias=rows.args["alias"])
        # A function that returns no set has one row in any case, which is null if its query has none.
        if any(staged) or not called.returns_set:
            result.args.update(stage.source(stage.query({})))
            side = "" if called.returns_set else "LEFT"
            on = are_present or literal(True)
            result.args["joins"] = [Node("join", this=rows, side=side, kind="", method="", on=on)]
        elif are_present:
            result.args["where"] = Node("where", this=are_present)
        item = Node("subquery", this=result)
        is_correlated = any(map(source_bodies.is_variable, call.arguments))
        return Node("lateral", call.start, this=item) if is_correlated else item, outputs

    def check_function(self, called: SourceFunction) -> None:
        """Raise the error of a call whose arguments are columns. A polymorphic body can only be parsed."""
        body = source_bodies.parse_body(called)
        if any(each.type_name in source_overloads.POLYMORPHIC for each in called.parameters):
            return
        kinds = [self._type_named(each.type_name) for each in called.parameters]
        self.scope = Scope(is_query=True)
        columns = self.scope.add("caller", [Value.of(kind, f"column{n}") for n, kind in enumerate(kinds)])
        for index, parameter in enumerate(called.parameters):
            if kinds[index] == RECORD and (table := self._row_type(parameter.type_name)):
                self.scope.add(f"row {index}", columns_of(table, self.collation))
                columns[index] = self.scope.row(f"row {index}", 0)
        match = source_overloads.Match(called, list(range(len(columns))), False, {})
        self._query(SourceCall(called, self._completed(match, columns, 0), {}, 0), body)


def _as_returned(value: Value, kind: Type) -> Value:
    """Prepare the result of PL/pgSQL, which converts it through its string if no assignment cast exists."""
    try:
        assigned(value, kind, "")
    except PostgresError as error:
        if error.sqlstate != "42804":
            raise
        string = converted(scalar(value), TEXT).node
        return Value(function("left", string, literal(1)) if value.type == BOOL else string, TEXT)
    return value


def _computed(value: Value, name: str) -> Value:
    """Return a value that counts neither as a literal nor as the column of a table."""
    return replace(value, name=name, literal=None, is_required=False, origin=(0, 0))


def _is_query(node: Node) -> bool:
    return node.key in QUERIES


def _at_most_one(limit: Node | None) -> Node:
    """Return a parsed limit that keeps only the first row."""
    one = Node("number", -1, "1")
    if limit is None or (limit.expression.key == "number" and limit.expression.value.strip("0")):
        return one
    return function("least", limit.expression, one)


def _can_be_captured(argument: Node) -> bool:
    """Return whether the names of a body could change the meaning of an argument within it."""
    return any(_is_query(each) or (each.key == "column" and not each.table) for each in argument.parts())


def _size(tree: Node) -> int:
    """Return the number of nodes after each repeated one has been copied."""

    @cache
    def size(node: Node) -> int:
        return 1 + sum(map(size, children_of(node)))

    return size(tree)


def _from_stage(argument: Value, stage: SubqueryStage) -> Value:
    return argument.reference(argument.name, stage.add(range_checked(argument).node))


def _none_is_null(arguments: Sequence[Value], result: Node = NULL.node) -> Node | None:
    """Return the condition for calling a strict function, without what its `result` is known to imply."""
    tests, decisive = [], _null_sources(result)
    for each in arguments:
        if each.type == RECORD:
            tests += [each.absence] if each.absence and each.absence.key != "literal" else []
        elif not (each.is_listed or (each.bare or each.node).key == "slot" or each.node in decisive):
            tests.append(_is_null(scalar(each).node))
    return Node("not", this=connected("or", tests)) if tests else None


def _null_sources(result: Node) -> set[Node]:
    """Return parts of an expression that make it NULL if they are."""
    found, pending = {result}, [result]
    while pending:
        node = pending.pop()
        if node.key in (*BINARY, "cast", "paren", "neg") or (node.key == "function" and node.this == "widen"):
            pending += set(children_of(node)) - found
            found.update(pending)
    return found


def _is_null(node: Node) -> Node:
    return Node("is", this=node, expression=NULL.node)


def _only_if(condition: Node, value: Value, default: Node | None = None) -> Value:
    node = Node("case", ifs=[Node("if", this=condition, true=value.node)], default=default)
    return replace(value.reference(value.name, node), is_wide=value.is_wide)


def _with_unused(value: Value, arguments: Sequence[Value]) -> Value:
    """Evaluate aggregates and sequence calls among the arguments, even if the body has not used them."""
    for each in arguments:
        if is_lost(each.node, value.node):
            value = _only_if(_is_null(each.node), value, value.node)
    return value
