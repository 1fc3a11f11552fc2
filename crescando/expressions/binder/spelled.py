"""Helps the binder with the columns whose strings have a normal form; see `sql.column_input`."""

from crescando.compute.functions import FUNCTIONS
from crescando.expressions.draws import DRAWS
from crescando.expressions.parameters import Rebind
from crescando.sql.column_input import UUID, ColumnInput, StringForm
from crescando.sql.constant import Constant


def only_spelling(rules: ColumnInput, value: Constant) -> Constant:
    """Return a compared constant, or raise `Rebind` if the comparison must match two spellings of it."""
    normal, *others = rules.spellings(value)
    if others:
        raise Rebind
    return normal


def all_spellings(rules: ColumnInput, values: Constant) -> tuple[Constant, ...]:
    """Return an IN list with each spelling that it must match."""
    assert isinstance(values, tuple)
    return tuple(each for value in values for each in rules.spellings(value))


def returns_form(operator: str, form: StringForm) -> bool:
    """Return whether the results of an operator are known to be in a normal form."""
    if form is UUID and operator == DRAWS["gen_random_uuid"][0]:
        return True
    overloads = FUNCTIONS[operator].overloads if operator in FUNCTIONS else ()
    return {each.result for each in overloads} == {form.name}
