"""The classes of a collation are found without testing every code point."""

import pytest

from crescando.datatypes.collations import collation_named
from crescando.engine.regex.alphabets import alphabet_of
from crescando.engine.regex.classes import LAST
from tests.scale import quick_cases


@quick_cases(every=9)
@pytest.mark.parametrize("name", ["alnum", "graph", "punct", "space"])
@pytest.mark.parametrize("collation", ["libc:C:C.UTF-8", "icu:en", "builtin:PG_UNICODE_FAST"])
def test_a_class_has_exactly_the_members_of_its_library(collation, name):
    if (rules := collation_named(collation)) is None:
        pytest.skip(f"needs the collation {collation}")
    members = {point for low, high in alphabet_of(collation).named(name) for point in range(low, high + 1)}
    assert not members.symmetric_difference(filter(rules.characters.tests[name], range(LAST + 1)))
