"""Writes a bound query or expression in the store's grammar, in which the catalog stores views and rules."""

from collections.abc import Iterable, Sequence

from crescando.catalog.constraints import quoted as quoted_name
from crescando.errors import PostgresError
from crescando.schema import DataType
from crescando.sql.constant import Numeral
from crescando.sql.dialects import CRESCANDO, Level
from crescando.sql.tree import BINARY, GROUPINGS, QUERIES, SET_OPERATIONS, Node, RowLock

__all__ = ["printed", "quoted", "quoted_name"]

_TYPE_NAMES = {DataType.STRING: "text", DataType.TIMESTAMP: "timestamptz"}
_PREFIXES = {"paren": "", "neg": "-", "exists": "EXISTS "}
_TESTS = ("in", "between", "like", "ilike", "is")
_LEVELS = {
    **{key: CRESCANDO.levels[symbol] for key, symbol in BINARY.items()},
    **dict.fromkeys((*_TESTS, "nullsafeeq", "nullsafeneq"), Level.IS),
    **dict.fromkeys(("not", "exists"), Level.NOT),
    "and": Level.AND,
    "or": Level.OR,
    "neg": Level.SIGN,
}


def quoted(string: str) -> str:
    """Return a string literal."""
    return "'" + string.replace("'", "''") + "'"


def printed(node: Node, level: int = Level.ANY) -> str:
    """Return the SQL of a node, in parentheses unless it binds at least as tightly as `level`."""
    sql = _query(node) if node.key in QUERIES else _expression(node)
    return sql if _LEVELS.get(node.key, Level.ATOM) >= level else f"({sql})"


def _words(*parts: str) -> str:
    return " ".join(filter(None, parts))


def _list(nodes: Iterable[Node]) -> str:
    return ", ".join(map(printed, nodes))


def _clause(keyword: str, nodes: Sequence[Node]) -> str:
    return f"{keyword} {_list(nodes)}" if nodes else ""


def _optional(node: Node, argument: str, keyword: str = "") -> str:
    return _words(keyword, printed(child)) if (child := node.args.get(argument)) else ""


def _expression(node: Node) -> str:
    key, args = node.key, node.args
    if key in BINARY:
        level = _LEVELS[key]
        # The grammars disagree on the levels of comparisons and of ||, so those get parentheses.
        left = Level.SUM if level < Level.OTHER else level
        if key == "dpipe":
            left = level if node.this.key == key else Level.ATOM
        right = Level.ATOM if key == "dpipe" else max(level + 1, Level.SUM)
        return f"{printed(node.this, left)} {BINARY[key]} {printed(node.expression, right)}"
    if key in GROUPINGS:
        return f"{GROUPINGS[key]}({_list(node.expressions)})"
    if key in _PREFIXES:
        return f"{_PREFIXES[key]}({printed(node.this)})"
    if key in _TESTS:
        return _test(node, "")
    match key:
        case "identifier":
            return quoted_name(node.this) if node.quoted else str(node.this)
        case "column":
            return ".".join(printed(each) for each in (args.get("table"), node.this) if each)
        case "stored":  # An operand of CAST that is already in the catalog.
            return str(node.value)
        case "star":
            return "*"
        case "literal" | "null":
            return _literal(node.value)
        case "placeholder":
            return f"${node.value + 1}"
        case "and" | "or":
            return f" {key.upper()} ".join(printed(each, _LEVELS[key]) for each in node.expressions)
        case "not":
            return (
                _test(node.this, "NOT ") if node.this.key in _TESTS else f"NOT {printed(node.this, Level.IS)}"
            )
        case "nullsafeeq" | "nullsafeneq":
            a, b = printed(node.this, Level.SUM), printed(node.expression, Level.SUM)
            return f"{a} IS {'NOT ' * (key == 'nullsafeeq')}DISTINCT FROM {b}"
        case "any" | "all" | "where" | "having" | "qualify":
            return f"{key.upper()} {printed(node.this)}"
        case "limit" | "offset":
            return f"{key.upper()} {printed(node.expression)}"
        case "cast":
            kind = args["to"].value
            return f"CAST({printed(node.this)} AS {_TYPE_NAMES.get(kind, kind.value)})"
        case "case":
            branches = (f"WHEN {printed(x.this)} THEN {printed(x.args['true'])}" for x in args["ifs"])
            return _words(
                _optional(node, "this", "CASE") or "CASE",
                *branches,
                _optional(node, "default", "ELSE"),
                "END",
            )
        case "alias":
            return f"{printed(node.this)} AS {printed(args['alias'])}"
        case "cte":
            hint = "MATERIALIZED" if args.get("materialized") else ""
            return _words(printed(args["alias"]), "AS", hint, f"({printed(node.this)})")
        case "tablealias":
            return printed(node.this) + (f"({_list(node.columns)})" if node.columns else "")
        case "order":
            return _clause("ORDER BY", node.expressions)
        case "ordered":
            nulls = "NULLS FIRST" if args["nulls_first"] else "NULLS LAST"
            return _words(
                printed(node.this), "DESC" * args["desc"], nulls * (args["nulls_first"] == args["desc"])
            )
        case "window":
            return _window(node)
        case "function":
            return _call(node)
        case "routine" | "relation":
            raise PostgresError("0A000", f'"{node.value.name}" is not supported in a definition')
    raise ValueError(f"a {key} node cannot be stored")


def _literal(value: object) -> str:
    if isinstance(value, str):
        return quoted(value)
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    if isinstance(value, Numeral):
        return f"{value.exact:f}"
    return "NULL" if value is None else str(value).upper() if isinstance(value, bool) else repr(value)


def _test(node: Node, negation: str) -> str:
    args, tested = node.args, printed(node.this, Level.SUM)
    if node.key == "is":
        return f"{tested} IS {negation}{printed(node.expression)}"
    if node.key == "in":
        rest = _optional(node, "query") or f"({_list(node.expressions)})"
    elif node.key == "between":
        rest = f"{printed(args['low'], Level.SUM)} AND {printed(args['high'], Level.SUM)}"
    else:
        rest = _words(printed(node.expression, Level.SUM), _optional(node, "escape", "ESCAPE"))
    return f"{tested} {negation}{node.key.upper()} {rest}"


def _call(node: Node) -> str:
    name, args, arguments = node.this, node.args, node.expressions
    if name in ("zone_named", "zone_or_offset_named"):  # Replicas must not resolve it for a check.
        raise PostgresError("0A000", "a time zone from a column is not supported in a definition")
    if name == "jsonb_includes":  # A check must reject an invalid document, and any client must know it.
        name = "jsonb_contains"
    if name == "current_date":
        return "current_date"
    if name == "interval":
        return f"INTERVAL ({printed(arguments[0])}) {arguments[1].value}"
    if name == "extract":
        return f"extract({arguments[0].value} FROM {printed(arguments[1])})"
    listed = _words("DISTINCT" * bool(args.get("distinct")), _list(arguments), _optional(node, "order"))
    return _words(
        f"{name}({listed})",
        *(
            f"{words} ({printed(args[each])})"
            for each, words in (("within", "WITHIN GROUP"), ("filter", "FILTER"))
            if args.get(each)
        ),
        node.text("nulls").upper(),
        _optional(node, "over", "OVER"),
    )


def _window(node: Node) -> str:
    args = node.args
    if "order" not in args:  # A reference, where a definition has the argument even without the clause.
        return printed(args["alias"])
    parts = [
        _optional(node, "alias"),
        _clause("PARTITION BY", args.get("partition_by", ())),
        _optional(node, "order"),
    ]
    if frame := args.get("frame"):
        low, high = (
            _words(_optional(x, "this"), x.value.upper()) for x in map(frame.args.get, ("low", "high"))
        )
        exclusion = frame.args["exclude"]
        parts += f"{frame.value.upper()} BETWEEN {low} AND {high}", exclusion and f"EXCLUDE {exclusion}"
    return f"{printed(node.this) + ' AS ' if node.this else ''}({_words(*parts)})"


def _query(node: Node) -> str:
    prefix = ""
    if clause := node.args.get("with_"):
        ctes = _list(clause.expressions)
        prefix = _words("WITH", "RECURSIVE" * clause.args["recursive"], ctes)
    tail = [_optional(node, each) for each in ("order", "limit", "offset")]
    if isinstance(node.value, RowLock):
        tail.append(node.value.written(quoted_name))
    return _words(prefix, _body(node), *tail)


def _body(node: Node) -> str:
    args = node.args
    if node.key == "subquery":
        return f"({printed(node.this)})"
    if node.key == "values":
        return _clause("VALUES", node.expressions)
    if node.key != "select":
        parts: list[str] = []
        while node.key in SET_OPERATIONS:  # A long chain must not exhaust the stack.
            parts += printed(node.expression), "" if node.args["distinct"] else "ALL", node.key.upper()
            node = node.this
        return _words(printed(node), *reversed(parts))
    distinct = args.get("distinct")
    return _words(
        "SELECT",
        _words("DISTINCT", _optional(distinct, "on", "ON")) if distinct else "",
        _list(node.expressions),
        f"FROM {_joined(args['from_'].this, args['joins'])}" if args.get("from_") else "",
        _optional(node, "where"),
        _clause("GROUP BY", args["group"].expressions if args.get("group") else ()),
        _optional(node, "having"),
        _clause("WINDOW", args.get("windows") or ()),
        _optional(node, "qualify"),
    )


def _joined(first: Node, joins: Sequence[Node] = ()) -> str:
    sql = _words(_item(first), _optional(first, "alias", "AS"))
    for join in (*(first.args.get("joins") or ()), *joins):
        args, item = join.args, _joined(join.this)
        if "side" not in args:
            sql += f", {item}"
            continue
        using = f"USING ({_list(args['using'])})" if args.get("using") else ""
        kind = _words(args["method"], args["side"], args["kind"])
        sql = _words(sql, kind, "JOIN", item, _optional(join, "on", "ON"), using)
    return sql


def _item(node: Node) -> str:
    if node.key == "lateral":
        return f"LATERAL {_item(node.this)}"
    if node.key == "table":
        return ".".join(printed(each) for each in (node.args.get("db"), node.this) if each)
    return f"({printed(node.this) if node.holds_query else _joined(node.this)})"
