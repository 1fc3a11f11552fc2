"""Partitions with special bounds, without logging, or with their own generation expressions."""

import psycopg
import pytest
from crescando_postgres.follow import verify
from postgres_pair import PARTED, refusal_of, rows, warnings_of

from tests.scale import full_only, quick_cases

VIA_ROOT = " WITH (publish_via_partition_root = true)"
FORMS = {
    "listed": "TABLE sales",
    "all": "ALL TABLES",
    "schema": "TABLES IN SCHEMA public",
    "root": "TABLE sales" + VIA_ROOT,
    "all-roots": "ALL TABLES" + VIA_ROOT,
}
WORDS = ["a", "B", "m", "m ", "M", "Z", "z", "ä", "", "l~"]
STAMPS = ["1999-12-31 23:59:59.999999", "2000-01-01", "2000-01-31 23:00", "1960-01-01", "2400-02-29"]
NUMBERS = [-7, -1, 0, 1, 2, 10]

# The type of the column k, the key, the bound between two ranges, and values.
EXACT = [
    ("text", 'k COLLATE "C"', "m", WORDS),
    ('text COLLATE "en-x-icu"', 'k COLLATE "C"', "m", WORDS),
    ('char(3) COLLATE "C"', "k", "m", WORDS),
    ('varchar(9) COLLATE "C"', "left(k, 1)", "m", WORDS),
    ("bytea", "k", "m", WORDS),
    ("numeric", "k", "1.50", ["1.5", "1.4999999999999999999999", "10", "-2", "NaN"]),
    ("numeric(8, 2)", "k", "1.5", NUMBERS),
    ("bigint", "(k % 3)", "0", NUMBERS),
    ("int", "(k / 2)", "0", NUMBERS),
    ("bool", "k", "t", ["t", "f"]),
    ("size", "k", "medium", ["small", "medium", "large"]),
    ("uuid", "k", "8" * 32, ["0" * 32, "7f" * 16, "f" * 32]),
    ("time", "k", "12:00", ["00:00", "12:00", "24:00"]),
    ("timestamptz", "k", "2000-01-01 05:30+05:30", STAMPS),
    ("timestamp", "date_trunc('month', k)", "2000-01-15", STAMPS),
    ("timestamp", "(k::date)", "2000-01-01", STAMPS),
    ("date", "extract(year FROM k)", "2000", STAMPS),
]
INEXACT = [
    ('text COLLATE "sv-x-icu"', "k", "m", WORDS),
    ('text COLLATE "en-x-icu"', 'k COLLATE "default"', "m", WORDS),
    ('text COLLATE "en-x-icu"', "k text_pattern_ops", "m", WORDS),
    ("text", 'k COLLATE "en-x-icu"', "m", WORDS),
    ("text", "lower(k)", "m", WORDS),
    ("text", "md5(k)", "8", WORDS),
    ("oid", "k", "5", [1, 5, 10]),
    ("money", "k", "5", NUMBERS),
    ("float4", "k", "0.1", ["0.1", "0", "NaN"]),
    ("int[]", "k", "{5}", ["{1}", "{10}", "{NULL}"]),
    ("int4range", "k", "[5,6)", ["[1,2)", "[10,11)"]),
]


def require_version(pair, version):
    if int(pair.source.execute("SHOW server_version_num")[0][0]) < version * 10_000:
        pytest.skip(f"needs PostgreSQL {version}")


def ranges(cases):
    script = "CREATE TYPE size AS ENUM ('small', 'medium', 'large')"
    for n, (kind, key, bound, values) in enumerate(cases):
        listed = ", ".join(f"('{each}')" for each in values)
        script += f"""; CREATE TABLE t{n} (k {kind}) PARTITION BY RANGE ({key});
            CREATE TABLE low{n} PARTITION OF t{n} FOR VALUES FROM (MINVALUE) TO ('{bound}');
            CREATE TABLE high{n} PARTITION OF t{n} FOR VALUES FROM ('{bound}') TO (MAXVALUE);
            INSERT INTO t{n} VALUES {listed}"""
    return script


def named(prefix, cases):
    return [f"{prefix}{n}" for n in range(len(cases))]


def is_right_or_flagged(pair, query):
    try:
        return rows(pair.server.url, query) == rows(pair.source.url, query)
    except psycopg.ProgrammingError, psycopg.NotSupportedError, psycopg.errors.ObjectNotInPrerequisiteState:
        return True


def test_accepted_keys_select_and_delete_the_rows_of_the_source(pair):
    pair.start(ranges(EXACT))
    pair.check(*named("low", EXACT), *named("high", EXACT))
    assert pair.change(f"DROP TABLE {', '.join(named('low', EXACT))}", *named("t", EXACT)) == 0


@pytest.mark.parametrize("options", ["", pytest.param(VIA_ROOT, marks=pytest.mark.full)])
def test_other_keys_never_select_or_delete_wrong_rows_silently(pair, options):
    pair.start(ranges(INEXACT), "ALL TABLES" + options)
    pair.check(*named("t", INEXACT))
    assert [each for each in named("low", INEXACT) if not is_right_or_flagged(pair, f"TABLE {each}")] == []
    [(n_remaining,)] = pair.source.execute("SELECT count(*) FROM high0")
    assert pair.change("DROP TABLE low0", "t0") == n_remaining
    pair.change(f"DROP TABLE {', '.join(named('low', INEXACT)[1:])}", *named("t", INEXACT))


@full_only
def test_a_key_that_is_stored_as_text_is_not_compared_as_text(pair):
    pair.start(ranges([("int", "k", "5", NUMBERS)]), as_text=["public.t0.k"])
    pair.check("t0")
    assert is_right_or_flagged(pair, "TABLE low0")
    pair.change("DROP TABLE low0", "t0")


@quick_cases("listed")
@pytest.mark.parametrize("form", FORMS)
def test_a_table_fails_while_it_lacks_an_unlogged_partition(pair, form):
    def check_without_high():
        pair.check("low")
        for query in ("TABLE sales", "TABLE total"):
            message = refusal_of(pair, query)
            assert "public.high" in message
            assert "SET LOGGED" in message
        assert is_right_or_flagged(pair, "TABLE high")

    view = "CREATE VIEW total AS SELECT sum(v) FROM sales"
    pair.start(f"{PARTED}; ALTER TABLE high SET UNLOGGED; {view}", FORMS[form])
    check_without_high()
    briefly = "ALTER TABLE low SET UNLOGGED; UPDATE sales SET v = v + 1; ALTER TABLE low SET LOGGED"
    pair.change(briefly, "low")
    pair.change("ALTER TABLE high SET LOGGED", "sales", "high", "total")
    assert warnings_of(pair, "TABLE total") == []
    pair.change(briefly, "sales")
    pair.source.execute("ALTER TABLE high SET UNLOGGED; UPDATE sales SET v = v + 1")
    check_without_high()


@quick_cases("root")
@pytest.mark.parametrize("form", FORMS)
def test_a_foreign_partition_is_never_read_and_stops_nothing(pair, form):
    # Any query of a table fails if its wrapper has no handler.
    server = "CREATE FOREIGN DATA WRAPPER broken; CREATE SERVER archive FOREIGN DATA WRAPPER broken"
    cold = "CREATE FOREIGN TABLE cold PARTITION OF sales DEFAULT SERVER archive"
    pair.start(f"{PARTED.replace(' PRIMARY KEY', '')}; {server}; {cold}", FORMS[form])
    pair.check("low", "high")
    assert "partition public.cold" in refusal_of(pair, "TABLE sales")
    pair.change("DROP FOREIGN TABLE cold", "sales")
    assert warnings_of(pair, "TABLE sales") == []
    pair.change(f"{cold}; INSERT INTO sales VALUES (2, 2)", "low", "high")
    assert "foreign table" in refusal_of(pair, "TABLE sales")
    assert not any(each.problem for each in verify(pair.store, pair.source.url, "p"))


@pytest.mark.parametrize("form", ["listed", "root"])
@pytest.mark.parametrize("kind", ["STORED", "VIRTUAL"])
def test_a_partition_keeps_its_own_generation_expression(pair, kind, form):
    require_version(pair, 18)
    pair.start(f"{PARTED}; ALTER TABLE sales ADD tax int GENERATED ALWAYS AS (v * 2) {kind}", FORMS[form])
    pair.check("sales")
    own = f"""CREATE TABLE own PARTITION OF sales (tax GENERATED ALWAYS AS (id * 2) {kind})
        FOR VALUES FROM (20) TO (30); INSERT INTO sales VALUES (21, 5)"""
    pair.change(own, "sales", "low", "own")
    pair.change("ALTER TABLE low ALTER tax SET EXPRESSION AS (v * 1.6 + 7)", "sales", "low", "high", "own")
    pair.change("ALTER TABLE high SET UNLOGGED; DELETE FROM high", "low", "own")
    pair.change("DROP TABLE own, high", "sales", "low")


def test_a_child_table_keeps_its_own_generation_expression(pair):
    require_version(pair, 16)
    pair.start("""CREATE TABLE base (v int, tax int GENERATED ALWAYS AS (v * 2) STORED);
        CREATE TABLE child (tax int GENERATED ALWAYS AS (v * 3) STORED) INHERITS (base);
        INSERT INTO base VALUES (1); INSERT INTO child VALUES (1)""")
    pair.check("child")
    assert is_right_or_flagged(pair, "SELECT tax FROM base")


def test_the_same_expression_over_other_column_numbers_keeps_one_table(pair):
    tax = "tax int GENERATED ALWAYS AS (v * 2 - id) STORED"
    pair.start(f"""{PARTED}; ALTER TABLE sales ADD {tax}; CREATE TABLE own (v int, {tax}, id int NOT NULL);
        ALTER TABLE sales ATTACH PARTITION own DEFAULT; INSERT INTO sales VALUES (21, 5)""")
    pair.check("sales", "own")
    assert pair.follower.status.omissions == ()
