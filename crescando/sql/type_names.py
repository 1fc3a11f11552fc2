"""Maps SQL type names to `DataType` and back. In the store's grammar, a length has no effect."""

from crescando.catalog.datatypes import TYPES
from crescando.catalog.datatypes.arrays import array_type
from crescando.errors import SpecError, SqlError
from crescando.schema import DIGITS_MAX, DataType
from crescando.sql.tokens import TokenCursor

_SPELLINGS = {each.name.partition("(")[0]: each.spellings for each in TYPES.values() if not each.element}
"""The SQL spellings of each type, the usual one first. A type's own name is accepted too."""

_TYPES = {word: name for name, words in _SPELLINGS.items() for word in (name, *words.split())}

_UNSIGNED = {DataType.INT8: DataType.INT16, DataType.INT16: DataType.INT32, DataType.INT32: DataType.INT64}


def type_named(word: str) -> DataType | None:
    """Return the type that a word means without arguments, unless it is a decimal or no type."""
    return None if _TYPES.get(word, "decimal") == "decimal" else DataType(_TYPES[word])


def unsigned(kind: DataType) -> DataType:
    """Return the type for an integer with UNSIGNED: the next wider one, if there is any."""
    return _UNSIGNED.get(kind, kind)


def read_type(cursor: TokenCursor) -> DataType:
    """Consume a type name with its arguments."""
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
        cursor.accept("precision")  # Views that 0.2.0 stored can have the word twice.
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
    try:
        kind = DataType.decimal(*(sizes or (DIGITS_MAX, 3))) if name == "decimal" else DataType(name)
    except SpecError as error:
        raise SqlError(str(error), cursor.text, token.start) from None
    return array_type(kind) if cursor.accept("[]") else kind


def type_name(kind: DataType) -> str:
    """Return the usual SQL name of a type."""
    if kind.descriptor.element:
        return f"{type_name(kind.descriptor.element)}[]"
    return (_SPELLINGS.get(kind.value) or kind.value).split(" ")[0].upper()
