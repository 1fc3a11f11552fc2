"""A constraint that the source has not validated says nothing about its rows."""

import pytest
from crescando_postgres.follow import check
from postgres_pair import rows
from test_postgres_follow_bounds import require_version

from tests.cluster.nodes.clusters import until

NOTES = """CREATE TABLE notes (id int PRIMARY KEY, tenant int);
    INSERT INTO notes SELECT i, nullif(i % 3, 0) FROM generate_series(1, 9) i;"""
COUPONS = """CREATE TABLE coupons (code int UNIQUE, n int);
    INSERT INTO coupons VALUES (1, 1), (NULL, 2), (NULL, 3);"""


def not_null(pair, table, column):
    """Return scripts that add NOT NULL as NOT VALID, and validate it.

    Before version 18, they write the catalog rows that this version would have.
    """
    if int(pair.source.execute("SHOW server_version_num")[0][0]) >= 180_000:
        return (
            f"ALTER TABLE {table} ADD CONSTRAINT present NOT NULL {column} NOT VALID;",
            f"ALTER TABLE {table} VALIDATE CONSTRAINT present;",
        )
    return (
        f"""ALTER TABLE {table} ADD CONSTRAINT present CHECK ({column} IS NOT NULL) NOT VALID;
        WITH uncounted AS (UPDATE pg_class SET relchecks = 0 WHERE relname = '{table}')
        UPDATE pg_constraint SET contype = 'n', conbin = NULL WHERE conname = 'present';
        UPDATE pg_attribute SET attnotnull = true
        WHERE attrelid = '{table}'::regclass AND attname = '{column}';""",
        "UPDATE pg_constraint SET convalidated = true WHERE conname = 'present';",
    )


def is_nullable(pair, table, column):
    query = f"""SELECT is_nullable FROM information_schema.columns
        WHERE table_name = '{table}' AND column_name = '{column}'"""
    return rows(pair.server.url, query)[1] == [[b"YES"]]


@pytest.mark.parametrize("is_added_later", [False, True])
def test_a_partition_key_can_be_null_until_its_constraint_is_validated(pair, is_added_later):
    add, validate = not_null(pair, "notes", "tenant")
    if is_added_later:
        pair.start(
            "CREATE TABLE notes (id int PRIMARY KEY, tenant int NOT NULL)", partition_by="public.notes.tenant"
        )
        pair.check("notes")
        pair.source.execute(
            f"ALTER TABLE notes ALTER tenant DROP NOT NULL; INSERT INTO notes VALUES (3), (6); {add}"
        )
    else:
        pair.start(NOTES + add, partition_by="public.notes.tenant")
    pair.check("notes")
    assert is_nullable(pair, "notes", "tenant")
    assert pair.change("DELETE FROM notes WHERE id = 3", "notes") == 0
    assert pair.change(f"UPDATE notes SET tenant = 7 WHERE tenant IS NULL; {validate}", "notes") == 0
    assert not is_nullable(pair, "notes", "tenant")


def test_an_index_with_nulls_is_not_proposed_as_the_identity(pair):
    pair.source.execute(COUPONS + not_null(pair, "coupons", "code")[0])
    assert "ALTER TABLE ONLY public.coupons REPLICA IDENTITY FULL;" in check(pair.source.url).statements


def test_an_identity_becomes_the_key_once_it_is_validated(pair):
    add, validate = not_null(pair, "coupons", "code")
    # Whether ALTER TABLE accepts such an index can depend on the release.
    pair.start(f"""{COUPONS} {add} UPDATE pg_class SET relreplident = 'i' WHERE relname = 'coupons';
        UPDATE pg_index SET indisreplident = true WHERE indrelid = 'coupons'::regclass""")
    pair.check("coupons")
    assert any("VALIDATE CONSTRAINT" in each.reason for each in pair.follower.status.omissions)
    assert pair.change("INSERT INTO coupons VALUES (4, 4)", "coupons") == 0
    pair.source.execute("DELETE FROM coupons WHERE n = 2")
    until(lambda: pair.local("SELECT sum(n) FROM coupons") == [(8,)], "the table is copied again")
    pair.change(f"UPDATE coupons SET code = n; {validate}", "coupons")
    assert pair.change("DELETE FROM coupons WHERE n = 3", "coupons") == 0


@pytest.mark.parametrize("via_root", [False, True])
def test_partitions_domains_and_unenforced_constraints(pair, via_root):
    require_version(pair, 18)
    script = """CREATE DOMAIN owner AS int; CREATE TABLE tenants (id int PRIMARY KEY);
        CREATE TABLE notes (id int PRIMARY KEY, tenant int REFERENCES tenants NOT ENFORCED, owner owner,
            CHECK (tenant > 5) NOT ENFORCED) PARTITION BY RANGE (id);
        CREATE TABLE low PARTITION OF notes (tenant NOT NULL) FOR VALUES FROM (0) TO (10);
        CREATE TABLE high PARTITION OF notes FOR VALUES FROM (10) TO (20);
        INSERT INTO tenants VALUES (1); INSERT INTO notes VALUES (1, 1), (2, 2), (11, NULL), (12, NULL);
        ALTER DOMAIN owner ADD CHECK (VALUE IS NOT NULL) NOT VALID;
        ALTER TABLE notes ADD NOT NULL tenant NOT VALID"""
    published = f"ALL TABLES WITH (publish_via_partition_root = {via_root})"
    pair.start(script, published, partition_by="public.notes.tenant")
    pair.check("notes", "low", "high")
    pair.change("DELETE FROM notes WHERE id = 11", "notes", "low", "high")
    for query in (
        "SELECT count(tenant), count(owner) FROM notes",
        "SELECT n.id FROM notes n JOIN tenants t ON t.id = tenant",
        "SELECT id FROM notes WHERE tenant IS NULL OR tenant < 5",
        "SELECT id FROM tenants WHERE id + 5 NOT IN (SELECT tenant FROM notes)",
    ):
        assert rows(pair.server.url, query) == rows(pair.source.url, query)
