"""Maps SQL type names to `DataType` and back. Lengths, as in VARCHAR(20), are recorded but not enforced."""

from __future__ import annotations

from crescando.datatypes import TYPES
from crescando.datatypes.arrays import array_type
from crescando.errors import SpecError, SqlError
from crescando.schema import DIGITS_MAX, DataType
from crescando.sql.tokens import TokenCursor

_SPELLINGS = {each.name.partition("(")[0]: each.spellings for each in TYPES.values() if not each.element}
"""The SQL spellings of each type, the usual one first. A type's own name is accepted too."""

_TYPES = {word: name for name, words in _SPELLINGS.items() for word in (name, *words.split())}
_DECLARED = {
    **{word: word for word in ("varchar", "char", "nchar", "nvarchar", "uuid")},
    **dict.fromkeys(("character", "bpchar"), "char"),
}
"""The spellings that are recorded even without a length."""

_UNSIGNED = {DataType.INT8: DataType.INT16, DataType.INT16: DataType.INT32, DataType.INT32: DataType.INT64}


def type_named(word: str) -> DataType | None:
    """Return the type that a word means without arguments, unless it is a decimal or no type."""
    return None if _TYPES.get(word, "decimal") == "decimal" else DataType(_TYPES[word])


def unsigned(kind: DataType) -> DataType:
    """Return the type for an integer with UNSIGNED: the next wider one, if there is any."""
    return _UNSIGNED.get(kind, kind)


def read_type(cursor: TokenCursor) -> DataType:
    """Consume a type name with its arguments."""
    return read_declared_type(cursor)[0]


def read_declared_type(cursor: TokenCursor) -> tuple[DataType, str]:
    """Like `read_type`, but also return the value of `ColumnDef.declared`."""
    token = cursor.peek()
    word = token.text.lower()
    if token.kind != "word":
        raise cursor.error("expected a type")
    if word not in _TYPES:
        known = ", ".join(_SPELLINGS)
        raise cursor.unsupported(f"the type {word.upper()}", f"the types are {known}")
    if cursor.accept("character varying") or cursor.accept("char varying"):
        word = "varchar"
    elif cursor.accept("blob sub_type text"):
        word = "text"
    elif cursor.accept("double precision"):
        cursor.accept("precision")  # Release 0.2.0 accepted the word twice.
    else:
        cursor.take()
    name, sizes = _TYPES[word], list[int]()
    while cursor.accept(",") if sizes else not cursor.accept("( )") and cursor.accept("("):
        if not cursor.peek().text.isdecimal() or len(cursor.peek().text) > 10:
            raise cursor.error("expected an integer")
        sizes.append(int(cursor.take().text))
    if sizes:
        cursor.expect(")")
    if word == "timestamp" and not cursor.accept("with time zone") and cursor.accept("without time zone"):
        name = "timestamp_ntz"
    if len(sizes) > (2 if name == "decimal" else 1):
        raise SqlError(f"the type {word.upper()} has too many arguments", cursor.text, token.start)
    declared = _DECLARED.get(word, "")
    if sizes and name in ("string", "bytes"):
        declared = f"{declared or word}({sizes[0]})"
    try:
        kind = DataType.decimal(*(sizes or (DIGITS_MAX, 3))) if name == "decimal" else DataType(name)
    except SpecError as error:
        raise SqlError(str(error), cursor.text, token.start) from None
    return read_array_suffix(cursor, kind, declared)


def read_array_suffix(cursor: TokenCursor, kind: DataType, declared: str) -> tuple[DataType, str]:
    """Consume any ``[]`` after a type. The declared type of an array is that of its elements, with ``[]``."""
    if not cursor.accept("[]"):
        return kind, declared
    declared = f"numeric({kind.precision},{kind.scale})" if kind.precision else declared
    return array_type(kind), declared and f"{declared}[]"


def type_name(kind: DataType) -> str:
    """Return the usual SQL name of a type."""
    if kind.descriptor.element:
        return f"{type_name(kind.descriptor.element)}[]"
    return (_SPELLINGS.get(kind.value) or kind.value).split(" ")[0].upper()
