"""The follower's catalog query agrees with ``pg_publication_tables``, and needs none of its locks."""

import random
import threading

import psycopg
import pytest
from crescando_postgres.follow.connection.driver import Address, Link
from crescando_postgres.follow.definitions.publication import read_definitions

from tests.scale import scaled

COLUMNS = "(id int, gone int, v int, twice int GENERATED ALWAYS AS (2 * id) STORED)"
SCHEMAS = "public", "other"


def create_tables(connection, rng):
    """Create partition trees and inheritance across two schemas, and return the names."""
    names, partitioned, plain = [], [], []
    connection.execute("CREATE SCHEMA other; CREATE MATERIALIZED VIEW m AS SELECT 1; CREATE TEMP TABLE x ()")
    for n in range(16):
        name, is_partitioned = f"{rng.choice(SCHEMAS)}.t{n}", rng.random() < 0.4
        is_partition = partitioned and rng.random() < 0.6
        body = f"PARTITION OF {rng.choice(partitioned)} FOR VALUES IN ({n})" if is_partition else COLUMNS
        if is_partitioned:
            body += " PARTITION BY LIST (id)"
            partitioned.append(name)
        elif not is_partition:
            if plain and rng.random() < 0.5:
                body = f"() INHERITS ({rng.choice(plain)})"
            plain.append(name)
        persistence = "UNLOGGED" if not is_partitioned and rng.random() < 0.15 else ""
        connection.execute(f"CREATE {persistence} TABLE {name} {body}")
        if COLUMNS in body:
            connection.execute(f"ALTER TABLE {name} DROP gone")
        names.append(name)
    return names


def random_members(rng, names):
    if rng.random() < 0.1:
        return "ALL TABLES"
    members = [
        f"TABLE {rng.choice(['', 'ONLY'])} {name} {rng.choice(['', '', '(id)'])} "
        + rng.choice(["", "", f"WHERE (id > {rng.randrange(99)})"])
        for name in rng.sample(names, rng.randint(1, 4))
    ]
    if rng.random() < 0.4:
        members.append(f"TABLES IN SCHEMA {rng.choice(SCHEMAS)}")
    return ", ".join(members)


def listed(connection):
    found = {}
    # The view also lists unlogged partitions, whose changes are never sent.
    query = """SELECT to_json(t) FROM pg_publication_tables t
        JOIN pg_class ON oid = format('%I.%I', schemaname, tablename)::regclass WHERE relpersistence = 'p'"""
    for (row,) in connection.execute(query):
        # Some versions list a generated column although they do not send it.
        columns = [each for each in row.get("attnames", ["id", "v"]) if each != "twice"]
        found[f"{row['schemaname']}.{row['tablename']}"] = columns, row.get("rowfilter")
    return found


def row_filter(connection, table):
    if table.filter_oid is None:
        return None
    query = "SELECT pg_get_expr(prqual, prrelid) FROM pg_publication_rel WHERE oid = %s"
    return connection.execute(query, [table.filter_oid]).fetchone()[0]


@pytest.mark.parametrize("seed", range(scaled(2, 20)))
def test_random_publications_are_described_while_every_table_is_locked(source, seed):
    rng, n_compared = random.Random(seed), 0
    with source.connect() as connection, Link(Address(source.url, None), threading.Event()) as link:
        names = create_tables(connection, rng)
        for _ in range(400):
            definition = (
                f"{random_members(rng, names)} WITH (publish_via_partition_root = {rng.randrange(2)})"
            )
            try:
                connection.execute(f"DROP PUBLICATION IF EXISTS p; CREATE PUBLICATION p FOR {definition}")
            except psycopg.DataError, psycopg.ProgrammingError:
                continue
            with connection.transaction():
                connection.execute(f"LOCK {', '.join(names)}")
                tables = [each for each in read_definitions(link, "p") if each.is_member]
            found = {str(x): ([each.name for each in x.columns], row_filter(connection, x)) for x in tables}
            assert found == listed(connection), definition
            if (n_compared := n_compared + 1) == 30:
                return
    pytest.fail("the source has refused most publications")
