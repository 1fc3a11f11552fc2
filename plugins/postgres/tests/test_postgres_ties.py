"""Equal values with different spellings tie in every order, compared with PostgreSQL."""

import pytest
from test_postgres_dialect import ours, referee  # noqa: F401

SPELLINGS = {
    "numeric": ["20", "20.00", "20.0", "NaN", "NaN"],
    "float8": ["0", "-0", "0", "-0"],
    "float4": ["-0", "0", "NaN", "-NaN"],
    "interval": ["1 day", "24 hours", "1 mon", "30 days", "720 hours"],
    "jsonb": ["1.0", "1", "1.00", "[2.0]", "[2]"],
    "bpchar": ["a ", "a", "a  ", "b", "b "],
    "numeric[]": ["{1.0}", "{1}", "{1.00}"],
    "float8[]": ["{0}", "{-0}", "{NaN}", "{NaN}"],
    "jsonb[]": ["{1.0}", "{1}", "{1.00}"],
}
QUERIES = [
    """SELECT id FROM (SELECT id, rank() OVER (PARTITION BY g ORDER BY {}) r FROM tied) s
       WHERE r = 1 ORDER BY 1""",
    "SELECT id FROM (SELECT id, row_number() OVER (ORDER BY {}, id) r FROM tied) s WHERE r <= 2 ORDER BY 1",
    "SELECT DISTINCT ON (g) id FROM tied ORDER BY g, {}, id DESC",
    "SELECT id FROM tied ORDER BY {}, id DESC LIMIT 3",
    "SELECT id FROM tied WHERE id IN (0, 1, 2) GROUP BY id ORDER BY {}, id DESC",
    "SELECT count(*) FROM tied GROUP BY v ORDER BY {}",
]


@pytest.mark.parametrize("kind", SPELLINGS)
def test_later_keys_decide_between_equal_values(ours, referee, kind):  # noqa: F811
    values = [*SPELLINGS[kind], *reversed(SPELLINGS[kind])]
    rows = ", ".join(f"({n}, {n % 2}, '{each}')" for n, each in enumerate(values))
    for each in (ours, referee):
        each.execute(f"DROP TABLE IF EXISTS tied; CREATE TABLE tied (id int PRIMARY KEY, g int, v {kind})")
        each.execute(f"INSERT INTO tied VALUES {rows}, (99, 0, NULL)")
    for query in (each.format(key) for each in QUERIES for key in ("v", "v DESC NULLS LAST")):
        assert ours.execute(query).fetchall() == referee.execute(query).fetchall(), query


@pytest.mark.parametrize(
    "query",
    [
        "SELECT count(*), (SELECT max(j::text) FROM spelt x WHERE id = 1) FROM spelt GROUP BY j",
        """SELECT id, max(shown) OVER (PARTITION BY id ORDER BY n), ntile(2) OVER (ORDER BY id)
           FROM (SELECT id, f::text AS shown, percent_rank() OVER (PARTITION BY f ORDER BY id) AS n
                 FROM spelt) s ORDER BY id""",
    ],
    ids=["a subquery has a column with the name of the key", "a window keeps the sign of its key"],
)
def test_a_key_is_compared_by_value_and_keeps_its_spelling(ours, referee, query):  # noqa: F811
    for each in (ours, referee):
        each.execute("DROP TABLE IF EXISTS spelt; CREATE TABLE spelt (id int PRIMARY KEY, j jsonb, f float8)")
        each.execute("INSERT INTO spelt VALUES (1, '[2]', 0), (2, '[2.0]', '-0'), (3, '[2.00]', 0)")
    assert ours.execute(query).fetchall() == referee.execute(query).fetchall()
