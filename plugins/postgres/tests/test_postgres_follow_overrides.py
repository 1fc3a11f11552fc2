"""A statement has its source's answer, or an error that names the cause."""

import re
from pathlib import Path

import psycopg
import pytest
from crescando_postgres.follow import Follower
from postgres_pair import WAIT_S, Sessions, served

from crescando.errors import StatementError

PAGE = Path(__file__).parents[3] / "docs" / "developers" / "internals" / "source-catalogs.md"


def start(pair, script, published="ALL TABLES"):
    pair.start(script.replace("$DATABASE", pair.source.name), published)
    pair.check()


@pytest.fixture
def clerk(pair):
    """A role that both sides have."""
    name = f"clerk_{pair.source.name}"
    pair.source.execute(f"CREATE ROLE {name} LOGIN; GRANT pg_read_all_data TO {name}")
    served(pair, f"CREATE ROLE {name} LOGIN PASSWORD 'secret'; GRANT pg_read_all_data TO {name}")
    yield name
    pair.source.execute(f"DROP OWNED BY {name}; DROP ROLE {name}")


def test_page_names_every_catalog(source):
    query = "SELECT relname FROM pg_class WHERE relkind = 'r' AND relnamespace = 'pg_catalog'::regnamespace"
    first_cells = " ".join(re.findall(r"(?m)^\|([^|]*)\|", PAGE.read_text()))
    assert {name for (name,) in source.execute(query)} - set(re.findall(r"`(\w+)`", first_cells)) == set()


def test_relation_is_not_replaced_by_a_namesake(pair):
    script = """
        CREATE SCHEMA shop; ALTER DATABASE $DATABASE SET search_path = shop, public;
        CREATE TABLE rates AS SELECT 1 AS v; CREATE TABLE counter AS SELECT 7 AS last_value;
        CREATE TABLE pg_am AS SELECT 'own' AS amname; CREATE TABLE part AS SELECT 1 AS id, 5 AS v;
        CREATE FUNCTION rate() RETURNS int LANGUAGE sql AS 'SELECT v FROM rates';
        CREATE FUNCTION fixed_rate() RETURNS int RETURN (SELECT v FROM rates);
        CREATE VIEW rated AS SELECT rate(); CREATE VIEW plain AS TABLE rates"""
    start(pair, script, "TABLE rates, counter, public.pg_am, part (id)")
    dependent = "TABLE rates", "SELECT rate()", "TABLE rated", "SELECT 'rates'::regclass"
    with Sessions(pair) as both:
        both.agree(*dependent, "SELECT count(*) FROM pg_am WHERE amname = 'own'", "SELECT current_schema")
        both.name(
            'column "v"', "SELECT (SELECT v FROM part) FROM rates", "SELECT id FROM part NATURAL JOIN rates"
        )
        pair.change("CREATE TABLE shop.rates AS SELECT 2 AS v")
        both.name("shop.rates", *dependent)
        both.agree("TABLE public.rates", "TABLE plain", "SELECT fixed_rate()", "SELECT id FROM part")
        pair.change("CREATE SEQUENCE shop.counter")
        both.name("shop.counter", "SELECT last_value FROM counter")
        pair.change("ALTER PUBLICATION p ADD TABLE shop.rates")
        both.theirs.execute("DISCARD PLANS")  # From version 18, it caches those of SQL functions.
        both.agree(*dependent)
        both.run("SET search_path = public")
        both.name("search_path", "TABLE rated")
        pair.change("CREATE SCHEMA late")
        both.run("SET search_path = late, public")
        both.agree("SELECT current_schemas(false)")


def test_types_and_functions_resolve_as_on_the_source(pair):
    script = """
        CREATE SCHEMA shop; CREATE TYPE grade AS ENUM ('ab'); CREATE DOMAIN shop.grade AS varchar(1);
        CREATE DOMAIN code AS text; CREATE TYPE shop.code AS (a int);
        CREATE DOMAIN public.money AS numeric(6, 1); CREATE DOMAIN public.date AS varchar(4);
        CREATE DOMAIN swedish AS text COLLATE "sv-x-icu"; CREATE COLLATION public."C" FROM "sv-x-icu";
        CREATE TABLE t AS SELECT 'ab'::grade AS g, 'Ab' AS s, 2 AS n;
        CREATE FUNCTION same(text) RETURNS text RETURN lower($1);
        CREATE VIEW early AS SELECT lower(s), same(s), concat(s, s) FROM t;
        CREATE VIEW typed AS SELECT n::public.money FROM t;
        CREATE FUNCTION public.lower(text) RETURNS text RETURN 'own';
        CREATE FUNCTION public.concat(text, text) RETURNS text RETURN 'own';
        CREATE FUNCTION pg_catalog.round(int) RETURNS int RETURN 99;
        CREATE AGGREGATE public.sum(int) (sfunc = int4mul, stype = int);
        CREATE EXTENSION fuzzystrmatch SCHEMA shop; CREATE FUNCTION soundex(text) RETURNS text RETURN 'own';
        ALTER DATABASE $DATABASE SET search_path = shop, public, pg_catalog"""
    start(pair, script)
    with Sessions(pair) as both:
        both.agree(
            "SELECT 'ab'::grade, 'ab'::public.grade, 1.25::money, '2020-01-02'::date",
            "SELECT '2020-01-02'::pg_catalog.date, 1.25::pg_catalog.money",
            "SELECT lower(s), pg_catalog.lower(s), concat(s, s), same(s), round(n) FROM t",
            "TABLE early",
            "TABLE typed",
        )
        both.name("shop.code", "SELECT '( 1)'::code")
        both.name("public.sum", "SELECT sum(n) FROM t")
        both.name("shop.soundex", "SELECT soundex(s) FROM t")
        pair.change("""
            CREATE FUNCTION nordic() RETURNS swedish RETURN 'a';
            CREATE DOMAIN odd AS int CHECK (value % 2 = 1);
            CREATE TYPE mood AS ENUM ('old'); CREATE VIEW moods AS SELECT 'old'::mood""")
        both.name("swedish", "SELECT 'a'::swedish < 'B'", "SELECT nordic() < 'B'")
        both.name("skips its checks", "SELECT 1::odd")
        both.agree("SELECT enum_range(NULL::mood)")
        pair.change("ALTER TYPE mood RENAME VALUE 'old' TO 'new'")
        both.name("other labels", "SELECT enum_range(NULL::mood)")
        both.name('public."C"', "SELECT s COLLATE \"C\" < 'a' FROM t")
        both.run("SET search_path = public")
        both.agree("SELECT 1.25::money, '2020-01-02'::date, '2020-01-02'::public.date, lower('A')")


SIZES = """
    CREATE TYPE size AS ENUM ('s', 'm');
    CREATE TABLE t (id int PRIMARY KEY, z size, v varchar(9), s text);
    INSERT INTO t VALUES (1, 's', 'a', 'a'), (3, 'm', 'A', 'A')"""


def test_casts_of_the_source_are_named(pair):
    script = f"""{SIZES}; CREATE VIEW early AS SELECT z::text FROM t ORDER BY id;
        CREATE VIEW documents AS SELECT to_json(z) FROM t;
        CREATE FUNCTION label(size) RETURNS text IMMUTABLE RETURN upper($1::text);
        CREATE FUNCTION document(size) RETURNS json RETURN '1'::json;
        CREATE FUNCTION written(size) RETURNS text LANGUAGE sql AS 'SELECT $1::text';
        CREATE VIEW calling AS SELECT written(z) FROM t;
        CREATE CAST (varchar AS size) WITH INOUT AS IMPLICIT"""
    start(pair, script)
    with Sessions(pair) as both:
        both.agree("SELECT z::text FROM t WHERE id = 1")
        pair.change("""
            CREATE CAST (size AS text) WITH FUNCTION label; CREATE CAST (size AS json) WITH FUNCTION document;
            CREATE VIEW late AS SELECT z::text FROM t; CREATE VIEW above AS TABLE late;
            CREATE FUNCTION parsed(size) RETURNS text RETURN $1::text;
            CREATE TABLE g (z size, caption text GENERATED ALWAYS AS (z::text) STORED)""")
        outputs = "z::text", "z || '!'", "ARRAY[z]::text[]", "written(z)", "parsed(z)", "quote_literal(z)"
        both.name("public.size to text", *(f"SELECT {each} FROM t WHERE id = 1" for each in outputs))
        both.name(
            "public.size to text", "TABLE late", "TABLE above", "TABLE calling", "SELECT caption FROM g"
        )
        both.name(
            "public.size to json", "SELECT json_agg(t) FROM t", "SELECT z::json FROM t", "TABLE documents"
        )
        unaffected = "z, id::text, z::varchar, concat(z), label(z), 's'::varchar::size"
        both.agree(f"SELECT {unaffected} FROM t ORDER BY id", "TABLE early", "SELECT z FROM g")
        assert ("cast", "from public.size to text") in [each[:2] for each in pair.follower.status.omissions]
        with pytest.raises(StatementError, match=r"public\.size to text"):
            pair.store.sql("SELECT * FROM above")
        pair.change("DROP CAST (size AS text)")
        both.agree("SELECT z::text FROM t WHERE id = 1", "TABLE calling ORDER BY 1")
        both.name("public.size to text", "TABLE late")


def test_operators_and_their_classes_are_named(pair):
    start(
        pair, f"{SIZES}; CREATE EXTENSION citext; CREATE VIEW early AS SELECT count(*) FROM t WHERE v = 'a'"
    )
    pair.change("""
        CREATE FUNCTION alike(varchar, varchar) RETURNS bool RETURN lower($1) = lower($2);
        CREATE OPERATOR = (leftarg = varchar, rightarg = varchar, function = alike);
        CREATE OPERATOR !~~ (leftarg = varchar, rightarg = varchar, function = alike);
        CREATE OPERATOR / (leftarg = int, rightarg = int, function = int4mul);
        CREATE OPERATOR ### (leftarg = int, rightarg = int, function = int4mul);
        CREATE VIEW hidden AS SELECT nullif(v, 'a') FROM t""")
    tests = (
        *("v = 'a'", "v IN ('a', 'b')", "v = ANY (ARRAY[v])", "v IN (SELECT v FROM t)", "nullif(v, 'a')"),
        *("v IS DISTINCT FROM 'a'", "CASE v WHEN 'a' THEN 1 END", "(id, v) IS DISTINCT FROM (1, 'a')"),
    )
    with Sessions(pair) as both:
        both.name("public.=", *(f"SELECT {each} FROM t" for each in tests))
        both.name("public.=", "SELECT 1 FROM t JOIN t u USING (v)", "TABLE hidden")
        both.name("public.!~~", "SELECT v NOT LIKE 'a' FROM t")
        both.name("public.###", "SELECT 2 ### 3")
        unaffected = "s = 'a', v = s, id = 1, v <> 'a', v LIKE 'a', id / 2, 'a' = 'A', s::citext = 'a'"
        both.agree(f"SELECT {unaffected} FROM t ORDER BY z", "TABLE early")
        both.run("SET search_path = public, pg_catalog")
        both.name("public./", "SELECT id / 2 FROM t")
        both.agree("SELECT 4::bigint / 2")
        pair.change("""
            CREATE FUNCTION reversed(size, size) RETURNS int RETURN enum_cmp($2, $1);
            CREATE FUNCTION before(size, size) RETURNS bool RETURN enum_gt($1, $2);
            CREATE FUNCTION equal(size, size) RETURNS bool RETURN enum_eq($1, $2);
            CREATE OPERATOR <<< (leftarg = size, rightarg = size, function = before);
            CREATE OPERATOR === (leftarg = size, rightarg = size, function = equal);
            CREATE OPERATOR CLASS backward DEFAULT FOR TYPE size USING btree
                AS OPERATOR 1 <<<, OPERATOR 3 ===, FUNCTION 1 reversed(size, size)""")
        both.name(
            "public.backward",
            "SELECT * FROM t ORDER BY z",
            "SELECT DISTINCT z FROM t",
            "SELECT z FROM t GROUP BY 1",
            "SELECT z FROM t UNION SELECT z FROM t",
            "SELECT greatest(z, 's') FROM t",
            "SELECT ARRAY[z] < ARRAY[z] FROM t",
            "SELECT count(*) OVER (PARTITION BY z) FROM t",
        )
        both.agree("SELECT z, z < 'm' FROM t ORDER BY id")


def test_overloads_distinguish_domains(pair):
    script = """
        CREATE DOMAIN grams AS bigint; CREATE DOMAIN few AS grams; CREATE DOMAIN mail AS text;
        CREATE EXTENSION citext;
        CREATE TABLE t AS SELECT 5::grams AS g, 3::bigint AS n, 1::few AS f, 'A'::mail AS m, 'c'::citext AS c;
        CREATE FUNCTION kind(grams) RETURNS text RETURN 'grams';
        CREATE FUNCTION kind(bigint) RETURNS text RETURN 'bigint';
        CREATE FUNCTION kind(mail) RETURNS text RETURN 'mail';
        CREATE FUNCTION kind(text) RETURNS text RETURN 'text';
        CREATE FUNCTION kind(citext) RETURNS text RETURN 'citext';
        CREATE FUNCTION public.lower(mail) RETURNS text RETURN 'own';
        CREATE FUNCTION wide(grams) RETURNS text RETURN 'grams';
        CREATE FUNCTION wide(float8) RETURNS text RETURN 'float';
        CREATE FUNCTION weighed(bigint) RETURNS grams RETURN $1;
        CREATE FUNCTION passed(grams, bigint) RETURNS text LANGUAGE sql AS 'SELECT kind($1) || kind($2)';
        CREATE VIEW v AS SELECT g, kind(g) AS a, kind(n) AS b FROM t"""
    start(pair, script)
    arguments = (
        *(
            "g",
            "(g)",
            "n",
            "f",
            "m",
            "c",
            "'x'",
            "g + 0",
            "+g",
            "n::grams",
            "g::bigint",
            "weighed(n)",
            "max(g)",
        ),
        *("coalesce(g, g)", "coalesce(g, 0)", "nullif(g, 0)", "least(g, g)", "lag(g) OVER ()", "(SELECT g)"),
        *("CASE WHEN n > 0 THEN g END", "CASE WHEN n > 0 THEN g ELSE g END", "(ARRAY[g])[1]", "m || m"),
    )
    sources = (
        *("v", "(TABLE t) x", "t JOIN t u USING (g)", "weighed(1) g", "(VALUES (1::grams)) x (g)"),
        *(f"(SELECT g FROM t UNION ALL SELECT {other} FROM t) x" for other in "gn"),
        "unnest(ARRAY[1::grams]) g",
    )
    with Sessions(pair) as both:
        both.agree(
            *(f"SELECT kind({each}) FROM t" for each in arguments),
            *(f"SELECT kind(g) FROM {each}" for each in sources),
            "WITH w AS (TABLE t) SELECT lower(m), lower(m::text), wide(g), wide(n), passed(n, g) FROM w",
            "TABLE v",
        )
        both.both_fail("SELECT kind(1)")
        both.run("CREATE TEMP TABLE own AS SELECT g, m FROM t")
        both.name("public.lower", "SELECT lower(m) FROM own")
        pair.change("DROP VIEW v")
        pair.change("ALTER TABLE t ALTER g TYPE bigint")
        both.agree("SELECT kind(g) FROM t")


def test_procedural_function_arrives_if_it_is_one_return(pair):
    bodies = {
        "half(a int) RETURNS int": "BEGIN RETURN a / 2.0; END",
        "noted(a int) RETURNS text": "<<top>> DECLARE BEGIN -- a; b\n RETURN $1 || '; END' /* ; */; END top;",
        "truth(a int) RETURNS bool": "begin return a; end",
        "number(a bool) RETURNS int": "BEGIN RETURN a; END",
        "day(a int) RETURNS date": "BEGIN RETURN a; END",
        "parsed(a text) RETURNS numeric": "BEGIN RETURN a; END",
        "whole(a jsonb) RETURNS int": "BEGIN RETURN a; END",
        "same(a anyelement) RETURNS anyelement": "BEGIN RETURN a; END",
        "counted(a int) RETURNS int": "BEGIN RETURN (SELECT count(*) FROM t WHERE id > a); END",
        "above(a int) RETURNS int": "BEGIN RETURN id FROM t WHERE id > a; END",
        "series(a int) RETURNS int": "BEGIN RETURN generate_series(1, a); END",
        "listed(a int) RETURNS SETOF t": "BEGIN RETURN QUERY SELECT * FROM t WHERE id > a; END",
        "single(a int) RETURNS SETOF int": "BEGIN RETURN NEXT a; END",
        "made(a int) RETURNS t": "BEGIN RETURN ROW(a, 's'::size, NULL::varchar(9), 'x'::text); END",
        "clash(id int) RETURNS int": "BEGIN RETURN (SELECT max(id) FROM t); END",
        "caught() RETURNS int": "BEGIN RETURN 1; EXCEPTION WHEN others THEN RETURN 2; END",
        "declared() RETURNS int": "DECLARE a int := 1; BEGIN RETURN a; END",
        "both_rows() RETURNS SETOF int": "BEGIN RETURN NEXT 1; RETURN NEXT 2; END",
    }
    functions = (f"CREATE FUNCTION {head} LANGUAGE plpgsql AS $${body}$$" for head, body in bodies.items())
    start(pair, "; ".join([SIZES, *functions, "CREATE VIEW halves AS SELECT half(id) FROM t"]))
    calls = (
        *(
            "half(id)",
            "half(NULL)",
            "noted(id)",
            "truth(id % 2)",
            "day(20240100 + id)",
            "parsed(id || '.50')",
        ),
        *("whole('7')", "same(z)", "counted(id)", "above(id)", "series(1)", "single(id)", "(made(id)).id"),
    )
    with Sessions(pair) as both:
        both.agree(*(f"SELECT {each} FROM t ORDER BY t.id" for each in calls))
        both.agree("SELECT * FROM listed(1)", "TABLE halves ORDER BY 1")
        failing = "truth(2)", "number(true)", "whole('1.5')", "above(0)", "series(2)", "clash(1)"
        both.both_fail(*(f"SELECT {each}" for each in failing))
        both.name("not one RETURN", "SELECT caught()", "SELECT declared()", "SELECT both_rows()")


def test_views_read_the_session_of_their_reader(pair, clerk):
    script = f"""
        CREATE TABLE notes AS SELECT * FROM (VALUES (1, '{clerk}'), (2, 'crescando'), (3, 'x')) n (id, owner);
        CREATE VIEW mine AS SELECT id FROM notes WHERE owner = current_user;
        CREATE VIEW who AS SELECT user, session_user, current_database(), current_schema,
            CASE WHEN current_user = '{clerk}' THEN 1 ELSE 0 END, current_setting('TimeZone');
        CREATE FUNCTION tenant() RETURNS int RETURN current_setting('app.tenant')::int;
        CREATE VIEW rented AS SELECT owner FROM notes WHERE id = tenant(); CREATE VIEW above AS TABLE rented;
        CREATE VIEW greeted AS SELECT coalesce(current_setting('app.word', true), 'none') FROM notes"""
    start(pair, script)
    with Sessions(pair, user=clerk) as both, Sessions(pair) as other:
        for _ in range(7):  # The driver prepares a statement after five runs.
            both.agree("TABLE mine", "TABLE who", "TABLE greeted", "SELECT sum(id) FROM mine")
            assert other.ours.execute("SELECT sum(id) FROM mine").fetchall() == [(2,)]
        both.both_fail("TABLE rented")
        for tenant in (1, 2, 3) * 3:
            both.run(f"SET app.tenant = {tenant}; SET app.word = 'it''s {tenant}'")
            both.agree("TABLE rented", "SELECT max(owner) FROM above", "TABLE greeted")
        other.run("PREPARE own AS TABLE mine")
        other.run(f"SET ROLE {clerk}")
        other.agree("SELECT sum(id) FROM mine", "EXECUTE own")
        other.run("BEGIN; SELECT set_config('app.tenant', '3', true); DECLARE c CURSOR FOR TABLE rented")
        other.agree("FETCH ALL c", "TABLE above")
        with other.ours.cursor().copy("COPY (TABLE greeted LIMIT 1) TO STDOUT") as copy:
            assert list(copy.rows()) == [("none",)]


def test_settings_of_the_server_the_database_and_a_role_arrive(pair, clerk):
    start(pair, f"{SIZES}; ALTER DATABASE $DATABASE SET app.a = 'database'")
    with Sessions(pair) as old:
        pair.change(f"""
            ALTER DATABASE {pair.source.name} SET app.b = 'late=r'; ALTER ROLE {clerk} SET app.a = 'role';
            ALTER DATABASE {pair.source.name} SET bytea_output = escape; ALTER ROLE {clerk} SET app.c = 1;
            ALTER ROLE {clerk} IN DATABASE {pair.source.name} SET timezone = 'Asia/Tokyo'""")
        old.name("connect again", "SELECT current_setting('app.b', true)")
        old.agree("SELECT current_setting('app.c', true)")
        old.theirs.execute("SET app.d = 0")  # Before version 17, ALTER SYSTEM needs a known name.
        old.theirs.execute("ALTER SYSTEM SET app.d = 'server'")
        try:
            pair.change("SELECT pg_reload_conf(), pg_sleep(0.3)")
            for options in ({}, {"user": clerk}):
                with Sessions(pair, **options) as both:
                    both.agree(*(f"SELECT current_setting('app.{each}', true)" for each in "abde"))
                    both.run("SET app.a = 'own'; RESET app.a")
                    both.agree("SHOW app.a", "SELECT to_timestamp(0), 'a'::bytea::text")
        finally:
            old.theirs.execute("ALTER SYSTEM RESET app.d")
            old.theirs.execute("SELECT pg_reload_conf()")


def test_a_follower_without_access_to_files_asks_for_the_settings_that_definitions_read(pair, clerk):
    pair.source.execute(f"""{SIZES}; CREATE PUBLICATION p FOR TABLE t; ALTER ROLE {clerk} REPLICATION;
        CREATE VIEW greeted AS SELECT coalesce(current_setting('app.word', true), s) FROM t ORDER BY id;
        CREATE FUNCTION tenant() RETURNS text RETURN current_setting('app.tenant', true)""")
    with Follower(pair.store, psycopg.conninfo.make_conninfo(pair.source.url, user=clerk), "p") as follower:
        follower.wait(WAIT_S)
        with Sessions(pair) as both:
            both.agree("TABLE greeted", "SELECT tenant()")
            both.name("app.other", "SELECT current_setting('app.other', true)")


def test_settings_that_do_not_arrive_are_named(pair):
    start(pair, f"{SIZES}; CREATE VIEW days AS SELECT make_date(2020, 1, id)::text FROM t")
    cases = {
        ("transform_null_equals", "on"): "SELECT s = NULL FROM t",
        ("array_nulls", "off"): "SELECT '{NULL}'::text[]",
        ("extra_float_digits", "0"): "SELECT id / 3::float8 FROM t",
        ("intervalstyle", "sql_standard"): "SELECT (id * interval '1 day')::text FROM t",
        ("datestyle", "German"): "TABLE days",
        ("quote_all_identifiers", "on"): "SELECT quote_ident(s) FROM t",
        ("standard_conforming_strings", "off"): r"SELECT 'a\n'",
        ("timezone_abbreviations", "'India'"): "SELECT timestamptz '2020-01-01 10:00 IST'",
    }
    pair.change("; ".join(f"ALTER DATABASE {pair.source.name} SET {x} = {value}" for x, value in cases))
    with Sessions(pair) as both:
        both.agree("SELECT 'a'", "SELECT id::text, s = 'a', '{a}'::text[] FROM t ORDER BY id")
        for (name, _), query in cases.items():
            both.name(name, query)
        both.run("SET datestyle = ISO")
        both.agree("TABLE days ORDER BY 1")
        both.run("RESET datestyle")
        both.name("datestyle", "TABLE days")


def test_catalog_has_the_locale_of_the_source(source_server, pair):
    locale = "TEMPLATE template0 ENCODING UTF8 LOCALE_PROVIDER icu ICU_LOCALE 'sv' LOCALE 'C.UTF-8'"
    with source_server.database(locale) as pair.source:
        start(pair, SIZES)
        own = "FROM pg_database WHERE datname = current_database()"
        with Sessions(pair) as both:
            both.agree(f"SELECT datcollate, datctype, datlocprovider, datcollversion {own}")
            query = f"SELECT datlocale, daticulocale, current_setting('lc_collate') {own}"
            assert both.ours.execute(query).fetchall() == [("sv", "sv", "C.UTF-8")]
        pair.stop()


def test_encoding_is_named_where_it_changes_a_result(source_server, pair):
    with source_server.database("TEMPLATE template0 ENCODING SQL_ASCII LOCALE 'C'") as pair.source:
        start(pair, SIZES)
        with Sessions(pair) as both:
            both.name("server_encoding", "SELECT length(s) FROM t", "SELECT md5(s) FROM t")
            both.agree("SELECT s || v FROM t ORDER BY id")
        pair.stop()


_CITEXT_EXPRESSIONS = (
    *("a = 'ROOT'", "'ROOT' <> a", "a = b", "a < b", "a = $1", "a = 'ROOT'::ext.citext", "m = 'ROOT'"),
    *("a IN ('ROOT', 'ZOE')", "a NOT IN (b, 'x')", "'ROOT' IN (a, b)", "a BETWEEN 'ROOT' AND 'ROOT'"),
    *("a = ANY ('{ROOT}')", "a <> ALL (SELECT b FROM public.users)", "a IS DISTINCT FROM b"),
    *("'ROOT' IN (SELECT a FROM public.users)", "(a, id) IN (SELECT b, id FROM public.users)"),
    *("(a, 1) = (b, 1)", "(a, 1) <= (b, 1)", "(a, 1) IN ((b, 1), (b, 2))", "(a, 1) IS DISTINCT FROM (b, 1)"),
    *("a LIKE 'R%'", "a NOT LIKE 'R%' ESCAPE '!'", "a ILIKE 'R%'", "a ~~ 'R%'", "a LIKE ANY (ARRAY['R%'])"),
    *("a ~ '^R'", "a !~ b", "a ~* '^R'", "a SIMILAR TO 'R%'", "a ~~ like_escape('R%', '!')"),
    *("CASE a WHEN 'ROOT' THEN 1 WHEN b THEN 2 END", "nullif(a, b)", "coalesce(a, b) = 'ROOT'"),
    *("strpos(a, 'O')", "replace(a, 'R', '.')", "split_part(a, 'O', 1)", "translate(a, 'R', 'x')"),
    *("regexp_replace(a, 'R', '')", "regexp_match(a, 'R')", "regexp_split_to_array(a, 'T')"),
    *("regexp_matches(a, 'R')", "regexp_split_to_table(a, 'T')", "position('O' IN a)"),
    *("lower(max(a))", "lower(min(b) OVER ())", "lower(greatest(a, 'S'))", "count(DISTINCT a)"),
    *("rank() OVER (ORDER BY a)", "a OPERATOR(pg_catalog.=) b", "pg_catalog.strpos(a, 'O')"),
    *("public.is_root(a)", "rank() OVER (ORDER BY nullif(a, 'x'))"),
)
_CITEXT_QUERIES = (
    *(f"SELECT {each} FROM public.users" for each in _CITEXT_EXPRESSIONS),
    "SELECT count(*) FROM public.users GROUP BY a",
    "SELECT count(*) FROM public.users x JOIN public.users y USING (a) GROUP BY a",
    "SELECT count(*) FROM (SELECT a FROM public.users UNION SELECT b FROM public.users) u",
    "SELECT x = y FROM (SELECT a FROM public.users) x, (SELECT b FROM public.users) y",
    "SELECT id FROM public.roots",
)
_CITEXT_SCRIPT = """
    CREATE SCHEMA ext; CREATE EXTENSION citext SCHEMA ext; CREATE DOMAIN mail AS ext.citext;
    ALTER DATABASE $DATABASE SET search_path = public, ext; SET search_path = public, ext;
    CREATE TABLE users (id int PRIMARY KEY, a citext COLLATE "C", b citext COLLATE "C", m mail);
    INSERT INTO users VALUES (1, 'Root', 'ROOT', 'root'), (2, 'root', 'ann', 'ROOT'), (3, 'Zoe', 'zoe', 'x');
    CREATE VIEW roots AS SELECT id FROM users WHERE a = 'ROOT';
    CREATE FUNCTION is_root(citext) RETURNS bool LANGUAGE sql AS $$SELECT $1 = 'ROOT'$$;"""


@pytest.mark.parametrize("path", ["''", "ext"])
def test_path_of_a_function_decides_how_citext_compares(pair, path):
    functions = [
        f"""CREATE FUNCTION f{n}(citext) RETURNS SETOF text LANGUAGE sql SET search_path = {path}
            AS $$SELECT v::text FROM ({query}) q (v)$$;"""
        for n, query in enumerate(_CITEXT_QUERIES)
    ]
    view = "CREATE VIEW called AS SELECT v FROM users, f4(b) v"
    start(pair, " ".join((_CITEXT_SCRIPT, *functions, view)))
    with Sessions(pair) as both:
        calls = [f"SELECT * FROM f{n}('ROOT') ORDER BY 1 -- {x}" for n, x in enumerate(_CITEXT_QUERIES)]
        both.agree(*calls, "TABLE called ORDER BY 1")


def test_session_without_the_schema_of_citext_is_refused(pair):
    start(pair, f"{_CITEXT_SCRIPT} CREATE VIEW called AS SELECT is_root(a) FROM users ORDER BY id")
    dependent = "SELECT is_root('root')", "SELECT count(*) FROM users WHERE a = b", "TABLE called"
    with Sessions(pair) as both:
        both.agree(*dependent)
        both.run("SET search_path = public")
        both.name("search_path", *dependent)
        both.agree("TABLE roots ORDER BY 1", "SELECT count(DISTINCT a || b), count(DISTINCT a) FROM users")
