"""A follower answers with its source's collations, time zone, search path and types."""

import re
from contextlib import ExitStack
from random import Random

import psycopg
import pytest
from crescando_postgres import ServerThread
from crescando_postgres.follow import Follower, unfollow, verify
from crescando_postgres.follow.schema import collations, source_settings
from postgres_pair import PARTED, WAIT_S, Pair, refusal_of, rows, warnings_of
from postgres_source_strings import Queries, dashboard_statements, schema, shop

import crescando
from benchmarks.dashboards.answers import are_same
from crescando import backup, restore
from crescando.errors import StatementError
from crescando.expressions.expression import call, col
from crescando.spec import ClusterSpec
from crescando.sql.postgres import meanings
from tests.scale import full_only, quick_cases, scaled
from tests.system import require_collation

ICU = "LOCALE_PROVIDER icu ICU_LOCALE 'en-US' LOCALE 'C.UTF-8'"
LOCALES = {"icu": ICU, "libc": "LOCALE 'en_US.UTF-8'", "code points": "LOCALE 'C.UTF-8'"}
NEW_YORK = "ALTER DATABASE $DATABASE SET timezone = 'America/New_York'"
OUTER_ORDER = r"(?i)order by(?:[^()]|\((?:[^()]|\([^()]*\))*\))*?(?=(?:\s+(?:limit|offset|fetch)\s[^()]*)?;$)"
TOWNS = "CREATE TABLE towns (name text); INSERT INTO towns VALUES ('Zug'), ('Évian'), ('de Bilt')"


@pytest.fixture
def follow(source_server, fresh_server, request):
    def start(script, locale=ICU, **options):
        for name in ("en_US.UTF-8", "de_DE.UTF-8"):
            if name in locale:
                require_collation(f"libc:{name}:{name}")
        database = source_server.database(f"TEMPLATE template0 ENCODING UTF8 {locale}")
        pair = Pair(database.__enter__(), fresh_server)
        request.addfinalizer(lambda: database.__exit__(None, None, None))
        request.addfinalizer(pair.stop)
        pair.start(script.replace("$DATABASE", pair.source.name), **options)
        pair.check()
        return pair

    return start


def answer(connection, query):
    """Return the rows in the text format, or the error's code."""
    try:
        result = connection.execute(query, prepare=False).pgresult
    except psycopg.Error as error:
        return error.sqlstate
    return [[result.get_value(row, x) for x in range(result.nfields)] for row in range(result.ntuples)]


def differences(pair, queries):
    found, n_answered = [], 0
    with pair.source.connect() as theirs, psycopg.connect(pair.server.url, autocommit=True) as ours:
        for query in queries:
            if isinstance(expected := answer(theirs, query), list):  # Two collations can conflict.
                n_answered += 1
                if (given := answer(ours, query)) != expected:
                    found.append((query, given[:5], expected[:5]))
    assert n_answered > 0.9 * len(queries)
    return found


def generated(seed, count):
    queries = Queries(seed)
    return [queries.query() for _ in range(count)]


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("locale", "other"), [("icu", '"C"'), ("libc", '"tr-x-icu"'), ("code points", '"sv-x-icu"')]
)
def test_generated_queries_have_the_answers_of_the_source(follow, locale, other):
    pair = follow(f"{NEW_YORK}; {schema(1, other)}", LOCALES[locale])
    assert pair.follower.status.omissions == ()
    assert differences(pair, generated(len(locale), scaled(30, 5000))) == []


@pytest.mark.parametrize("locale", ["icu", pytest.param("libc", marks=full_only)])
def test_dashboards_have_the_answers_of_the_source(follow, locale):
    pair = follow(f"{NEW_YORK}; {shop()}", LOCALES[locale])
    statements = dashboard_statements()
    assert len(statements) == 62
    with pair.source.connect() as theirs, psycopg.connect(pair.server.url, autocommit=True) as ours:
        for query in statements[:: scaled(2, 1)]:
            expected, given = (each.execute(query).fetchall() for each in (theirs, ours))
            assert are_same(given, expected), query
            # With all outputs as further keys, the order is total.
            if expected and (order := re.search(OUTER_ORDER, query)):
                keys = "".join(f", {n}" for n, _ in enumerate(expected[0], 1))
                total = query[: order.end()] + keys + query[order.end() :]
                expected, given = (enumerate(each.execute(total)) for each in (theirs, ours))
                assert are_same([(n, *x) for n, x in given], [(n, *x) for n, x in expected]), total


def test_a_range_frame_counts_days_in_the_zone(follow):
    days = "date_trunc('day', at)"
    view = (
        f"SELECT {days}, sum(count(*)) OVER (ORDER BY {days} RANGE '1 day' PRECEDING) FROM sales GROUP BY 1"
    )
    pair = follow(f"{NEW_YORK}; {schema(1)}; CREATE VIEW rolling AS {view}")
    frames = "'1 day' PRECEDING", "'3000 years' PRECEDING", "BETWEEN CURRENT ROW AND '9000 years' FOLLOWING"
    queries = [f"SELECT count(*) OVER (ORDER BY at RANGE {each}) FROM sales ORDER BY id" for each in frames]
    assert differences(pair, [*queries, "TABLE rolling ORDER BY 1"]) == []


@full_only
def test_the_meaning_survives_partitioning_a_transaction_a_backup_and_the_end_of_following(
    source_server, tmp_path
):
    queries = generated(7, scaled(25, 300))
    with (
        source_server.database(f"TEMPLATE template0 ENCODING UTF8 {ICU}") as source,
        crescando.open(spec=ClusterSpec(storages=3), atomic_statements=True) as store,
        ServerThread(store) as server,
    ):
        pair = Pair(source, server)
        with ExitStack() as stack:
            stack.callback(pair.stop)
            source.execute(NEW_YORK.replace("$DATABASE", source.name))
            pair.start(f"{schema(2)}; {PARTED.replace('sales', 'all_')}")
            pair.check()
            assert differences(pair, queries) == []
            reader = stack.enter_context(psycopg.connect(server.url))
            reader.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
            before = answer(reader, "TABLE firsts")
            pair.change("UPDATE towns SET name = upper(name)", "firsts")
            assert answer(reader, "TABLE firsts") == before
            assert [each.problem for each in verify(store, source.url, "p")] == [None] * 3
            backup(store, tmp_path / "backup")
        unfollow(store, source.url, "p")
        expected = [rows(source.url, f"TABLE {each}") for each in ("firsts", "all_")]
        with crescando.open() as other, ServerThread(other) as restored:
            restore(other, tmp_path / "backup")
            for url in (server.url, restored.url):
                assert [rows(url, f"TABLE {each}") for each in ("firsts", "all_")] == expected


@full_only
def test_a_planted_order_by_code_point_is_found(follow, monkeypatch):
    pair = follow(schema(1))
    monkeypatch.setattr(meanings, "has_key", lambda *_, **__: False)
    assert differences(pair, generated(1, 10))


def test_sessions_have_the_name_the_zone_and_the_path_of_the_source(follow):
    pair = follow("""CREATE SCHEMA app; ALTER DATABASE $DATABASE SET search_path = app, public;
        CREATE TABLE app.sales AS SELECT timestamptz '2024-04-01 02:00+00' AS at""")
    pair.change(f"ALTER DATABASE {pair.source.name} SET timezone = 'America/New_York'")
    query = "SELECT at::date::text FROM sales"
    with psycopg.connect(pair.server.url, dbname=pair.source.name) as connection:
        assert connection.execute(query).fetchall() == [("2024-03-31",)]
    with psycopg.connect(pair.server.url, options="-c timezone=UTC") as connection:
        assert connection.execute(query).fetchall() == [("2024-04-01",)]


def test_views_have_the_zone_of_their_reader(follow):
    pair = follow("""ALTER DATABASE $DATABASE SET timezone = 'America/New_York';
        CREATE TABLE sales AS SELECT timestamptz '2024-04-01 02:00+00' AS at;
        CREATE VIEW days AS SELECT at::date, date_trunc('month', at)::text, at + '7 months' AS later,
            at >= date '2024-04-01' AS by_date, at >= '2024-04-01'::text::timestamptz AS by_string,
            extract(hour FROM at), at AT TIME ZONE 'America/New_York' AS fixed FROM sales""")
    with pair.source.connect() as theirs, psycopg.connect(pair.server.url, autocommit=True) as ours:
        for zone in ("DEFAULT", "'UTC'", "'Asia/Tokyo'"):
            found = []
            for connection in (theirs, ours):
                connection.execute(f"SET TIME ZONE {zone}")
                with connection.cursor().copy("COPY (TABLE days) TO STDOUT") as copy:
                    copied = list(map(bytes, copy))
                found.append((copied, answer(connection, "SELECT *, rank() OVER () FROM days")))
            assert found[0] == found[1]


@quick_cases(every=2)
@pytest.mark.parametrize("locale", ["en_US.UTF-8", "de_DE.UTF-8"])
def test_numbers_and_dates_have_the_formats_of_the_source(follow, locale):
    require_collation(f"libc:{locale}:{locale}")
    settings = (f"ALTER DATABASE $DATABASE SET lc_{x} = '{locale}';" for x in ("monetary", "numeric", "time"))
    pair = follow(f"""{"".join(settings)} CREATE TABLE sales (n numeric, at timestamptz);
        INSERT INTO sales VALUES (1234567.891, '2024-03-10'), (-0.5, '2024-10-01'), (12, '2024-12-28');
        CREATE VIEW shown AS SELECT to_char(n, 'FML9G999G990D00') AS amount FROM sales""")
    patterns = "L9G999G999D99", "FM9G999G999L", "9,999,999.99L", "S0G000G000D9", "9G9D9"
    outputs = [
        *(f"to_char(n::{kind}, '{x}')" for x in patterns for kind in ("numeric", "int", "int8", "float8")),
        *(f"to_number(to_char(n, '{x}'), '{x}')" for x in patterns[:4]),
        *(f"to_char(at, '{x}')" for x in ("TMMonth, TMDy", "TMMON tmday", "Month Day")),
    ]
    queries = [f"SELECT {each} FROM sales ORDER BY n" for each in outputs]
    queries.append(
        "SELECT to_number('1.234,5', '9G999D9'), to_char(1234, 'L9G999'), (SELECT min(n) FROM sales)"
    )
    assert differences(pair, [*queries, "TABLE shown ORDER BY 1", "SHOW lc_monetary"]) == []


def test_a_partitioned_table_has_its_key_for_groups(follow):
    pair = follow(PARTED)
    assert differences(pair, ["SELECT s.*, count(*) FROM sales s, low GROUP BY s.id ORDER BY 1"]) == []


def test_local_tables_keep_code_points_and_writes_can_read_followed_ones(follow):
    pair = follow(TOWNS)
    with psycopg.connect(pair.server.url, autocommit=True) as connection:
        connection.execute("""CREATE TABLE mine (id serial PRIMARY KEY, name text);
            INSERT INTO mine (name) SELECT name FROM towns WHERE name < 'z' ORDER BY name;
            INSERT INTO mine (name) VALUES ('Zug')""")
        query = "SELECT m.id FROM mine m JOIN towns USING (name) ORDER BY m.name"
        assert connection.execute(query).fetchall() == [(3,), (1,), (2,)]
        connection.execute("UPDATE mine SET name = upper((SELECT min(name) FROM towns)) WHERE name < 'a'")
        connection.execute("DELETE FROM mine USING towns t WHERE t.name = mine.name AND t.name > 'e'")
        assert connection.execute("TABLE mine ORDER BY 1").fetchall() == [(1, "de Bilt"), (3, "DE BILT")]
    with pytest.raises(StatementError, match="cannot depend on a collation"):
        pair.store.table("mine").update(
            None, {"name": call("collated_upper", col("name"), "icu:en")}
        ).result()
    pair.stop()
    unfollow(pair.store, pair.source.url, "p")
    with psycopg.connect(pair.server.url, autocommit=True) as connection:
        assert connection.execute("DELETE FROM towns WHERE name < 'a'").rowcount == 1


def test_constants_have_the_collation_of_the_database(follow):
    queries = [
        "SELECT 'a' < 'B', upper('ß')",
        "SELECT 'early' UNION ALL SELECT 'Late' ORDER BY 1",
        "WITH w (s) AS (VALUES ('b'), ('A'), ('a'), ('B')) SELECT * FROM w ORDER BY 1",
        "SELECT s FROM unnest(ARRAY['b', 'A', 'a', 'B']) s ORDER BY 1",
        "SELECT s FROM (VALUES ('b'), ('É'), ('Z')) t (s) WHERE EXISTS (TABLE towns) ORDER BY 1",
        "SELECT 'a' < 'B', 'é' ~ '\\w', (SELECT count(*) FROM towns)",
    ]
    assert differences(follow(TOWNS), queries) == []


def test_a_query_before_the_first_copy_does_not_keep_its_collation(source_server, fresh_server):
    with (
        source_server.database(f"TEMPLATE template0 ENCODING UTF8 {ICU}") as source,
        source.connect() as writer,
    ):
        source.execute(f"{TOWNS}; CREATE PUBLICATION p FOR ALL TABLES")
        writer.execute("BEGIN; INSERT INTO towns VALUES ('Ulm')")  # The copy waits for it.
        with Follower(fresh_server.store, source.url, "p") as follower:
            assert rows(fresh_server.url, "SELECT 'a' < 'B'")[1] == [[b"f"]]
            writer.execute("COMMIT")
            follower.wait(WAIT_S)
            assert rows(fresh_server.url, "SELECT 'a' < 'B'")[1] == [[b"t"]]


def test_a_new_collation_of_a_column_applies_in_place(follow):
    pair = follow(TOWNS)
    assert pair.change('ALTER TABLE towns ALTER name TYPE text COLLATE "C"') == 0
    assert differences(pair, ["TABLE towns ORDER BY name"]) == []


@quick_cases(every=2)
@pytest.mark.parametrize(
    ("name", "problem"), [("libc:xx_XX:xx_XX", "unavailable"), ("icu:sv", "other rules")]
)
def test_a_collation_that_this_host_lacks_is_reported(follow, monkeypatch, caplog, name, problem):
    monkeypatch.setattr(collations, "_name", lambda *_: name)
    pair = follow(TOWNS)
    assert problem in caplog.text
    assert [(x.kind, problem in x.reason) for x in pair.follower.status.omissions] == [("collation", True)]
    for query in (
        "TABLE towns ORDER BY 1",
        "SELECT 1 FROM towns WHERE name < 'b'",
        "SELECT lower(name) FROM towns",
    ):
        assert problem in refusal_of(pair, query)
    assert warnings_of(pair, "SELECT name FROM towns WHERE name = 'Zug'") == []
    pair.change("CREATE TABLE fees AS SELECT 1::money AS fee")
    assert warnings_of(pair, "SELECT max(fee) FROM fees WHERE fee > '0' ORDER BY 1") == []


@quick_cases(every=2)
@pytest.mark.parametrize("kind", ["citext", "text COLLATE loose"])
def test_strings_that_ignore_case(follow, kind):
    pair = follow(f"""CREATE EXTENSION citext;
        CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        CREATE TABLE users (id int PRIMARY KEY, login {kind}, plain text);
        INSERT INTO users VALUES (1, 'Root', 'root'), (2, 'root', 'Root'), (3, 'ÉVA', 'éva'), (4, 'éva', 'x'),
            (5, 'Zoe', 'zoe'), (6, NULL, NULL);
        CREATE VIEW logins AS SELECT id, login FROM users""")
    conditions = [
        *("login = 'root'", "login <> 'ROOT'", "login IN ('éva', 'ZOE')", "login > 'root'", "login = plain"),
        *("login::text = 'root'", "login = ANY ('{ROOT}')", "coalesce(login, 'ZOE') = 'zoe'"),
        *("login IN (SELECT login FROM users WHERE id = 1)", "nullif(login, 'ROOT') IS NULL"),
    ]
    conditions.append(f"login IN ('ROOT', {', '.join(repr(f'u{n}') for n in range(100))})")
    if kind == "citext":
        conditions += "login LIKE 'R%'", "login ~ '^R'", "login || '' = 'root'"
        conditions += "login LIKE 'R' || '%'", "login ~ '^R'::text", "login LIKE ANY (ARRAY['R%'])"
        conditions += (
            "login ~ ANY (ARRAY['^R'])",
            "login SIMILAR TO 'R%'",
            "plain LIKE login",
            "'ROOT' ~ login",
        )
    queries = [
        *(f"SELECT id FROM users WHERE {each} ORDER BY id" for each in conditions),
        "SELECT id FROM logins WHERE login = 'ROOT' ORDER BY id",
        "SELECT id FROM users ORDER BY login, id DESC",
        "SELECT lower(login), count(*) FROM users GROUP BY login ORDER BY login",
        "SELECT (SELECT min(id) FROM users WHERE login = u.login) FROM users u GROUP BY login ORDER BY 1",
        "SELECT count(DISTINCT login), max(login), lower(min(login)) FROM users",
        "SELECT count(*) FROM (SELECT DISTINCT login FROM users) d",
        "SELECT count(*) FROM (SELECT login FROM users UNION SELECT login FROM logins) d",
        "SELECT count(*) FROM users a JOIN users b USING (login)",
        "SELECT count(*) OVER (PARTITION BY login) FROM users ORDER BY id",
    ]
    if kind == "citext":
        outputs = [
            *("strpos(login, 'O')", "replace(login, 'R', '.')", "split_part(login, 'V', 1)"),
            *("translate(login, 'Ré', 'xy')", "regexp_replace(login, 'r', '')", "regexp_match(login, 'O+')"),
            *(
                "regexp_match(login, 'R', 'c')",
                "regexp_split_to_array(login, 'T')",
                "regexp_matches(login, 'R')",
            ),
            *("plain::citext = 'ROOT'", "login = 'ROOT'::citext", "login::text::varchar = 'root'"),
        ]
        queries += (f"SELECT {each} FROM users ORDER BY id" for each in outputs)
        pair.change("CREATE VIEW roots AS SELECT id FROM users WHERE login = 'ROOT'", "roots")
    assert differences(pair, queries) == []
    with psycopg.connect(pair.server.url) as connection:
        assert connection.execute("SELECT count(*) FROM users WHERE login = %s", ["ROOT"]).fetchone() == (2,)


def test_money_is_an_amount(follow):
    pair = follow("""CREATE TABLE fees (id int PRIMARY KEY, fee money);
        INSERT INTO fees VALUES (1, 9.5), (2, 1200), (3, -30.07), (4, NULL), (5, 9.5)""")
    queries = [
        "TABLE fees ORDER BY fee DESC, id",
        "SELECT min(fee), max(fee), sum(fee), sum(fee)::numeric, count(DISTINCT fee) FROM fees",
        "SELECT fee + fee, fee - '1', fee * 3, 2 * fee, fee / 4, fee::numeric FROM fees ORDER BY 1",
        "SELECT fee * 1.08, 0.25 * fee, fee / 2.0, fee / (SELECT sum(fee) FROM fees) FROM fees ORDER BY id",
        "SELECT id FROM fees WHERE fee = '9.5' OR fee > '$1,000' ORDER BY id",
        "SELECT fee, sum(id) FROM fees GROUP BY fee HAVING sum(fee) > '0' ORDER BY sum(fee)",
        "SELECT coalesce(fee, '0'), greatest(fee, '10') FROM fees ORDER BY id",
        "SELECT coalesce(fee, 0::money), (id * 1.005)::money, fee > '1,000'::money FROM fees ORDER BY id",
        "SELECT CASE WHEN id = 1 THEN '2' ELSE fee END FROM fees ORDER BY id",
    ]
    assert differences(pair, queries) == []


def test_other_types_can_be_read_and_cast_but_not_mistaken_for_strings(follow):
    pair = follow("""CREATE TABLE stays (id int, nights int4range);
        INSERT INTO stays VALUES (1, '[9,12)'), (2, '[10,11)'), (3, '[9,11]'), (4, NULL)""")
    accepted = [
        "TABLE stays ORDER BY id",
        "SELECT id FROM stays WHERE nights::text = '[9,12)' OR nights IS NULL ORDER BY nights::text, id",
        "SELECT nights, count(*) FROM stays GROUP BY 1 ORDER BY min(id)",
        "SELECT count(*) FROM stays a JOIN stays b USING (nights)",
    ]
    assert differences(pair, accepted) == []
    with psycopg.connect(pair.server.url, autocommit=True) as connection:
        for rest in ("ORDER BY nights", "WHERE nights = '[9,11]'", "WHERE lower(nights) = '9'"):
            with pytest.raises(psycopg.NotSupportedError, match="int4range"):
                connection.execute(f"SELECT * FROM stays {rest}")


@quick_cases(every=3)
@pytest.mark.parametrize("locale", [ICU, "LOCALE 'en_US.UTF-8'", "LOCALE 'de_DE.UTF-8'"])
def test_words_digits_and_punctuation_sort_as_on_the_source(follow, locale):
    rng, words = Random(1), ["Q", "q", "Sales", "Main", "St", "a", "Ä", "é", "ß", "ss", "1", "2", "12", "007"]
    strings = set()
    while len(strings) < 10_000:  # Many differ only in their punctuation.
        parts = rng.choices(words, k=rng.randint(1, 4))
        for _ in range(20):
            marks = rng.choices(["", "", " ", " ", " - ", "-", ".", "_", ", ", "/", "#", "(", "$"], k=5)
            strings.add(marks[-1] + "".join(x + y for x, y in zip(parts, marks, strict=False)))
    listed = ",".join(f"('{each}')" for each in sorted(strings))
    pair = follow(f"CREATE TABLE words (s text); INSERT INTO words VALUES {listed}", locale)

    assert_same(
        pair, "SELECT s FROM words ORDER BY s", "SELECT count(*), min(s) FROM words WHERE s > 'Q1 Sales'"
    )
    assert pair.follower.status.omissions == ()


def assert_same(pair, *queries, database=None):
    options = {"dbname": database} if database else {}
    with (
        pair.source.connect() as theirs,
        psycopg.connect(pair.server.url, autocommit=True, **options) as ours,
    ):
        for query in queries:
            assert answer(ours, query) == answer(theirs, query), query


@quick_cases("DMY")
@pytest.mark.parametrize("order", ["DMY", "YMD", "MDY"])
def test_dates_are_read_in_the_order_of_the_source(follow, order):
    rng, fields = Random(order), ["01", "02", "13", "31", "99", "2024", "1", "Feb", "oct"]
    strings = sorted({rng.choice("-/. ").join(rng.choices(fields, k=3)) for _ in range(120)})
    pair = follow(f"""
        ALTER DATABASE $DATABASE SET datestyle = 'ISO, {order}';
        CREATE TABLE days (s text); INSERT INTO days VALUES ('01.02.03'), ('03/02/01 10:00');
        CREATE VIEW parsed AS SELECT s::date AS day FROM days""")
    with pair.source.connect() as theirs, psycopg.connect(pair.server.url, autocommit=True) as ours:
        for each in strings:
            expected, given = (answer(x, f"SELECT '{each}'::date") for x in (theirs, ours))
            assert given == expected or (isinstance(given, str) and isinstance(expected, str)), each
        query = "SELECT %s::date, %s::timestamptz"
        assert (
            ours.execute(query, ["01.02.03"] * 2).fetchall()
            == theirs.execute(query, ["01.02.03"] * 2).fetchall()
        )
    assert_same(
        pair,
        "SET datestyle = 'ISO'",
        "SHOW datestyle",
        "SELECT s::date, s::timestamp, s::timestamptz FROM days ORDER BY s",
        "SELECT * FROM parsed ORDER BY day",
    )


def test_the_settings_are_those_of_the_database(follow, monkeypatch):
    monkeypatch.setenv("PGTZ", "Asia/Tokyo")
    pair = follow(f"{NEW_YORK}; ALTER DATABASE $DATABASE SET datestyle = 'German'; {TOWNS}")
    monkeypatch.delenv("PGTZ")
    assert rows(pair.server.url, "SHOW datestyle")[1] == [[b"ISO, DMY"]]
    assert [each[:2] for each in pair.follower.status.omissions] == [("setting", "datestyle")]

    pair.start()
    pair.change(f"ALTER DATABASE {pair.source.name} RESET ALL")
    assert_same(pair, "SHOW timezone", "SHOW datestyle")


def test_other_rules_of_a_zone_or_a_collation_are_reported(follow, monkeypatch):
    monkeypatch.setattr(source_settings.zones, "setting_of", lambda name: "America/Phoenix")
    monkeypatch.setattr(collations, "_version", lambda *_: "1.0")
    pair = follow(f"{NEW_YORK}; {TOWNS}")

    assert {each.kind for each in pair.follower.status.omissions} == {"time zone", "collation"}


def test_a_value_that_arrives_as_text_allows_only_known_operations(follow):
    pair = follow(
        """CREATE TABLE t (id int PRIMARY KEY, flags bit(4), price numeric(8, 2), span numrange);
        INSERT INTO t VALUES (1, '0101', 9), (2, NULL, 100), (3, '0101', 'NaN');
        CREATE VIEW best AS SELECT min(price) FROM t; CREATE VIEW prices AS SELECT price FROM t""",
        as_text="public.t.price",
    )
    assert_same(
        pair,
        "SELECT flags::text, count(flags), concat(flags, 'x') FROM t GROUP BY flags ORDER BY 2",
        "SELECT coalesce(flags, flags), flags IS NULL, lag(flags) OVER (ORDER BY id) FROM t ORDER BY id",
        "SELECT sum(id) OVER (PARTITION BY flags), count(flags) OVER () FROM t ORDER BY id",
        "SELECT count(span) FROM t",
        "SELECT price FROM prices WHERE price = 'NaN'",
    )
    with psycopg.connect(pair.server.url, autocommit=True) as ours:
        for query in "count(DISTINCT span) FROM t", "1 FROM t GROUP BY span", "span = span FROM t":
            assert answer(ours, f"SELECT {query}") == "0A000", query
        for use in (
            "flags::int",
            "octet_length(flags)",
            "substring(flags, 2)",
            "to_json(flags)",
            "flags LIKE '0%'",
        ):
            assert answer(ours, f"SELECT {use} FROM t") == "0A000", use
    assert ("view", "public.best") in [each[:2] for each in pair.follower.status.omissions]


def test_the_catalog_describes_the_source(follow):
    pair = follow("""
        CREATE DOMAIN code AS varchar(3);
        CREATE TABLE items (id int PRIMARY KEY, tag code NOT NULL, n int,
            total int GENERATED ALWAYS AS (2 * n) STORED);
        CREATE UNIQUE INDEX by_tag ON items (tag); ALTER TABLE items REPLICA IDENTITY USING INDEX by_tag;
        INSERT INTO items VALUES (1, 'abc', 2); COMMENT ON TABLE items IS 'Stock';
        COMMENT ON COLUMN items.n IS 'N';
        CREATE VIEW days AS SELECT generate_series(1, 2) AS day; COMMENT ON VIEW days IS 'Calendar';
        CREATE VIEW daily AS SELECT day, sum(total) FROM days LEFT JOIN items ON id = day
            AND tag = 'abc'::code GROUP BY day""")
    queries = [
        "SELECT * FROM items",
        "SELECT to_jsonb(x) FROM items x",
        "SELECT attgenerated, pg_get_expr(adbin, adrelid) FROM pg_attribute JOIN pg_attrdef "
        "ON (adrelid, adnum) = (attrelid, attnum) WHERE attrelid = 'items'::regclass",
        "SELECT * FROM daily ORDER BY day",
        "SELECT 'abcdef'::code, current_database()",
        f"SELECT {pair.source.name}.public.items.n FROM items",
        "SELECT table_catalog, column_name, is_nullable FROM information_schema.columns "
        "WHERE table_name = 'items' ORDER BY ordinal_position",
        "SELECT obj_description('items'::regclass), col_description('items'::regclass, 3), "
        "obj_description('days'::regclass)",
        "SELECT conname, conkey FROM pg_constraint WHERE contype = 'p' AND conrelid = 'items'::regclass",
        "SELECT count(*) FROM pg_database WHERE datname = current_database()",
    ]
    assert_same(pair, *queries, database=pair.source.name)
    catalog = dict(pair.store.schemas())
    assert pair.change("UPDATE items SET n = 5") == 0
    assert dict(pair.store.schemas()) == catalog

    pair.change("COMMENT ON TABLE items IS NULL; ALTER TABLE items ALTER n SET NOT NULL")
    assert_same(pair, *queries, database=pair.source.name)

    pair.change("""CREATE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1';
        ALTER TABLE items ADD k int GENERATED ALWAYS AS (f(n)) STORED""")
    assert_same(pair, "SELECT total FROM items", "SELECT * FROM daily ORDER BY day")
    assert [each.name for each in pair.follower.status.omissions] == ["public.items.k"]


def test_an_invoker_view_and_generated_columns_need_the_privileges_of_their_table(follow):
    pair = follow("""
        CREATE TABLE pay (id int PRIMARY KEY, twice int GENERATED ALWAYS AS (2 * id) STORED);
        CREATE VIEW own WITH (security_invoker) AS SELECT id FROM pay;
        CREATE VIEW shared AS SELECT id FROM pay""")
    queries = [f"SELECT * FROM {each}" for each in ("pay", "own", "shared")]
    with psycopg.connect(pair.server.url, autocommit=True) as ours:
        ours.execute("CREATE ROLE dash; GRANT SELECT ON ALL TABLES IN SCHEMA public TO dash; SET ROLE dash")
        assert [answer(ours, each) for each in queries] == [[], [], []]
        ours.execute("RESET ROLE; REVOKE SELECT ON pay FROM dash; SET ROLE dash")
        assert [answer(ours, each) for each in queries] == ["42501", "42501", []]


def test_an_unpublished_name_does_not_find_one_in_another_case(pair):
    script = """CREATE TABLE "Users" ("Id" int PRIMARY KEY, "Pin" int, pin int);
        INSERT INTO "Users" VALUES (1, 2, 3); CREATE TABLE users (id int PRIMARY KEY)"""
    pair.start(script, published='TABLE "Users" ("Id", "Pin")')
    pair.follower.wait(WAIT_S)
    with pytest.raises(psycopg.errors.UndefinedTable):
        rows(pair.server.url, "SELECT count(*) FROM users")
    with pytest.raises(psycopg.errors.UndefinedColumn):
        rows(pair.server.url, 'SELECT u.pin FROM "Users" u')
    assert rows(pair.server.url, 'SELECT id FROM "Users"') == ([b"Id"], [[b"1"]])
