import pytest

from crescando.expressions.display import as_sql
from crescando.expressions.parser import parse_where


@pytest.mark.parametrize(
    "condition",
    [
        "(a = 1 OR b <> 2.5) AND NOT c",
        "a - (b - 1) > (a + 1) * -(b)",
        "a IS NULL OR b IS NOT NULL",
        "NOT (a IN (1, NULL))",
        "upper(s) LIKE 'it''s%'",
        "CASE WHEN a > :low THEN TRUE ELSE FALSE END",
    ],
)
def test_a_condition_prints_as_it_was_written(condition):
    assert as_sql(parse_where(condition)) == condition
