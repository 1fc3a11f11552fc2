"""Print an expression in SQL's syntax, for EXPLAIN. Functions and types keep the engine's names."""

from decimal import Decimal

from crescando.compute.functions import plugins
from crescando.expressions.expression import Call, ColumnName, Expr, InList, Literal, Placeholder

_OR, _AND, _NOT, _COMPARISON, _SUM, _PRODUCT, _ATOM = range(7)

_INFIX = {
    "or": ("OR", _OR),
    "and": ("AND", _AND),
    **{op: (op, _COMPARISON) for op in ("=", "<>", "<", "<=", ">", ">=")},
    "+": ("+", _SUM),
    "-": ("-", _SUM),
    "*": ("*", _PRODUCT),
    "/": ("/", _PRODUCT),
    "truediv": ("/", _PRODUCT),
    "%": ("%", _PRODUCT),
}


def as_sql(expression: Expr) -> str:
    """Return an expression for display. The result need not be executable."""
    return _printed(expression)[0]


def _printed(expression: Expr) -> tuple[str, int]:
    """Return an expression and the precedence of its outermost operator."""
    match expression:
        case ColumnName():
            return expression.name, _ATOM
        case Literal():
            return _constant(expression.value), _ATOM
        case Placeholder():
            return _constant(expression), _ATOM
        case InList(values=values):
            items = (values,) if isinstance(values, Placeholder) else values
            listed = ", ".join(map(_constant, items))
            return f"{_operand(expression.term, _COMPARISON)} IN ({listed})", _COMPARISON
        case Call():
            return _call(expression)
    return repr(expression), _ATOM


def _call(call: Call) -> tuple[str, int]:
    if call.op in _INFIX:
        symbol, precedence = _INFIX[call.op]
        return f" {symbol} ".join([_operand(each, precedence) for each in call.args]), precedence
    match call.op, call.args:
        case "not", [Call(op="is_null", args=[value])]:
            return f"{_operand(value, _COMPARISON)} IS NOT NULL", _COMPARISON
        case "is_null", [value]:
            return f"{_operand(value, _COMPARISON)} IS NULL", _COMPARISON
        case "not", [value]:
            return f"NOT {_operand(value, _COMPARISON)}", _NOT
        case "neg", [value]:
            return f"-({as_sql(value)})", _ATOM
        case "cast", [value] if call.target is not None:
            return f"CAST({as_sql(value)} AS {call.target.value})", _ATOM
        case "like", [value, pattern, *escape]:
            like = f"{_operand(value, _COMPARISON)} LIKE {_operand(pattern, _COMPARISON)}"
            return " ESCAPE ".join([like, *map(as_sql, escape)]), _COMPARISON
        case "case", [*branches, otherwise]:
            pairs = zip(branches[::2], branches[1::2], strict=False)
            cases = " ".join([f"WHEN {as_sql(test)} THEN {as_sql(result)}" for test, result in pairs])
            return f"CASE {cases} ELSE {as_sql(otherwise)} END", _ATOM
    return f"{plugins.name_of(call.op)}({', '.join(map(as_sql, call.args))})", _ATOM


def _operand(expression: Expr, outer: int) -> str:
    printed, precedence = _printed(expression)
    return printed if precedence > outer else f"({printed})"


def _constant(value: object) -> str:
    if isinstance(value, Placeholder):
        return f"${value.key + 1}" if isinstance(value.key, int) else f":{value.key}"
    if value is None:
        return "NULL"
    if isinstance(value, bool):
        return "TRUE" if value else "FALSE"
    if isinstance(value, int | float | Decimal):
        return str(value)
    string = f"\\x{value.hex()}" if isinstance(value, bytes) else str(value)
    return "'" + string.replace("'", "''") + "'"
