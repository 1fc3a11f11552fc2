"""The classes of a collation are found without testing every code point."""

import pytest

from crescando.catalog.datatypes.collations import collation_named
from crescando.compute.regex.alphabets import _CASED_END, alphabet_of
from crescando.compute.regex.classes import LAST
from tests.scale import full_only
from tests.system import require_collation

COLLATIONS = ["libc:C:C.UTF-8", "libc:C:en_US.UTF-8", "icu:en", "builtin:C.UTF-8", "builtin:PG_UNICODE_FAST"]


def characters_of(collation):
    require_collation(collation)
    return collation_named(collation).characters


def check(collation, name):
    if (test := characters_of(collation).tests.get(name)) is None:
        pytest.skip("the class is that of ASCII")
    members = {point for low, high in alphabet_of(collation).named(name) for point in range(low, high + 1)}
    assert not members.symmetric_difference(filter(test, range(LAST + 1)))


def test_the_letters_and_digits_of_the_c_library():
    check("libc:C:C.UTF-8", "alnum")


@full_only
@pytest.mark.parametrize(
    "name", ["alnum", "alpha", "digit", "graph", "lower", "print", "punct", "space", "upper"]
)
@pytest.mark.parametrize("collation", COLLATIONS)
def test_a_class_has_exactly_the_members_of_its_library(collation, name):
    check(collation, name)


@full_only
@pytest.mark.parametrize("collation", COLLATIONS)
def test_the_later_planes_have_no_cases(collation):
    _, lower, upper = characters_of(collation)
    assert all(lower(point) == upper(point) == point for point in range(_CASED_END, LAST + 1))
