"""Statements that apply every function, aggregate, join and write to values of 100 kB on 50,000 rows.

Run as a program, it sends them from eight clients to a server with a limit of 1 GB, and prints what it saw.
"""

import argparse
import itertools
import os
import random
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import psycopg

from crescando.compute.functions.registry import IMPLICIT, OVERLOADS

N_ROWS, N_CLIENTS, N_BODIES = 50_000, 8, 100
LIMIT_BYTES, PEAK_BYTES_MAX = 10**9, 1_250_000_000
LATE_S_MAX = 2.0

BODY = "repeat('lorem ipsum ' || lpad(doc::text, 3) || ' ', 6250)"

SETUP = [
    "CREATE TABLE docs (id int PRIMARY KEY, body text)",
    f"INSERT INTO docs SELECT doc, {BODY} FROM generate_series(0, {N_BODIES - 1}) doc",
    "CREATE TABLE users (id int PRIMARY KEY, name text, doc int)",
    f"INSERT INTO users SELECT g, 'user ' || g, g % 3 FROM generate_series(1, {N_ROWS}) g",
    "CREATE TABLE pages (id int PRIMARY KEY, name text, doc int, body text)",
    f"INSERT INTO pages SELECT id, name, id % {N_BODIES} FROM users",
    f"UPDATE pages SET body = {BODY}",
    "CREATE TABLE notes (id int PRIMARY KEY, name text, body text)",
    "INSERT INTO notes SELECT id, name, name FROM users",
    "CREATE TABLE archive (id int PRIMARY KEY, body text)",
]

CANARY = (
    "SELECT max(r) FROM (SELECT rank() OVER (ORDER BY g % 1000, g) r FROM generate_series(1, 3000000) g) x"
)
"""Needs a good part of the memory, so it fails if earlier statements have left much behind."""

SOURCES = [
    ("pages t", "t.body"),
    ("pages t", "(t.body || t.id)"),
    ("users t", "repeat('lorem ', 16667 + t.id % 5000)"),
    ("users t JOIN docs d ON d.id = t.doc", "d.body"),
    ("users t JOIN docs d ON d.id = t.doc", "(t.name || d.body)"),
    (
        "(SELECT *, row_number() OVER (ORDER BY name) FROM users) t JOIN docs d ON d.id = t.doc",
        "(d.body || t.id)",
    ),
    ("(SELECT *, 100000 + count(*) OVER ()::int AS width FROM users) t", "rpad(t.name, width, 'lorem ')"),
]
"""Relations with a long string for each row: stored, computed or joined, in storage or in DuckDB."""

LONG = {
    "text": "{}",
    "bytea": "convert_to({}, 'UTF8')",
    "json": "json_build_object('a', {})",
    "jsonb": "jsonb_build_object('a', {})",
    "_text": "string_to_array({}, ' ')",
    "_bytea": "ARRAY[convert_to({}, 'UTF8')]",
}
"""How a long string becomes a value of each type that can be long."""

SHORT = {
    **dict.fromkeys(("int2", "int4", "int8"), "3"),
    **dict.fromkeys(("float4", "float8", "numeric"), "2.5"),
    "bool": "true",
    "text": "'m'::text",
    "bytea": "'m'::bytea",
    "json": """'{"a": 1}'::json""",
    "jsonb": """'{"a": 1}'::jsonb""",
    "_text": "ARRAY['a']",
    "time": "TIME '04:05:06'",
    "timestamp": "TIMESTAMP '2001-02-03 04:05:06'",
    "timestamptz": "TIMESTAMPTZ '2001-02-03 04:05:06+00'",
    "date": "DATE '2001-02-03'",
    "interval": "INTERVAL '15 minutes'",
}

EXPRESSIONS = """
    {text}; {text} || {text}; concat({text}, t.id, {text}); {text} = t.name; {text} < t.name;
    {text} IN ('a', 'b'); {text} BETWEEN 'a' AND t.name; {text} = ANY(ARRAY['a', t.name]);
    {text} ^@ t.name; {text} LIKE '%m_7%'; {text} ILIKE '%M 7%'; t.name LIKE {text}; {text} ~ 'm +[0-9]7';
    {text} !~* 'X$'; {text} SIMILAR TO '%(x|y)7%'; CASE WHEN t.id % 2 = 0 THEN {text} ELSE t.name END;
    coalesce(nullif({text}, t.name), 'a'); greatest({text}, t.name); least({text}, 'z');
    num_nulls({text}, t.id); ({text}, t.id) < (t.name, 5); {text}::varchar(200000); {text}::varchar(9);
    {text}::bytea; {text}::int; {text}::date; {text}::jsonb; {jsonb}::text; {json}::jsonb; {_text}::text;
    {bytea}::text; {bytea} || {bytea}; hashtext({text}); replace({text}, ' ', ' ');
    regexp_replace({text}, 'm', '<\\&>', 'g'); translate({text}, 'l', 'é'); encode({bytea}, 'hex');
    encode({bytea}, 'base64'); format('%s %L', {text}, {text}); upper({text} || 'é'); to_json({text});
    to_jsonb({_text}); json_build_array({text}, {text}); jsonb_build_array({text}, t.id);
    array_to_json({_text}); {jsonb}['a']; json_extract_path({json}, 'a');
    jsonb_extract_path_text({jsonb}, 'a'); ARRAY[{text}, t.name]; ({_text})[5]; ({_text})[2:9000];
    {_text} || {_text}; {_text} @> ARRAY['x']; {_text} <@ ARRAY['x']; {_text} && ARRAY['x'];
    cardinality({_text}); array_ndims({_text}); array_dims({_text}); array_length({_text}, 1);
    array_lower({_text}, 1); array_upper({_text}, 1); array_cat({_text}, {_text});
    array_append({_text}, t.name); array_prepend(t.name, {_text}); array_remove({_text}, 'lorem');
    array_replace({_text}, 'lorem', t.name); array_position({_text}, t.name);
    array_positions({_text}, 'lorem'); array_fill({text}, ARRAY[3]); trim_array({_text}, 1);
    array_to_string({_text}, t.name)
"""
"""Those that have no signature in the registry, or whose arguments must be meaningful."""

USES = [
    "SELECT t.id, {value} FROM {source}",
    "SELECT count({value}) FROM {source}",
    "SELECT max(length(({value})::text)) FROM {source}",
    "SELECT count(*) FROM {source} WHERE ({value})::text > t.name",
    "SELECT count(DISTINCT ({value})::text) FROM {source}",
    "SELECT ({value})::text, count(*) FROM {source} GROUP BY 1",
    "SELECT t.id FROM {source} ORDER BY ({value})::text LIMIT 3",
    "SELECT count(v) FROM (SELECT lag({value}) OVER (ORDER BY t.id) AS v FROM {source}) x",
]

QUERIES = """
    SELECT min({text}), max({text}) FROM {source};
    SELECT t.id, max({text}) FROM {source} GROUP BY t.id;
    SELECT length(string_agg({text}, ',')) FROM {source};
    SELECT t.id % 5000, string_agg(DISTINCT {text}, ',') FROM {source} GROUP BY 1;
    SELECT cardinality(array_agg({text} ORDER BY t.id)) FROM {source};
    SELECT t.id, array_agg({text}) FROM {source} GROUP BY t.id;
    SELECT json_agg({text}) FROM {source};
    SELECT t.id, jsonb_agg({jsonb}) FROM {source} GROUP BY t.id;
    SELECT json_object_agg(t.name, {text}) FROM {source};
    SELECT t.id % 9000, jsonb_object_agg(t.name, {text}) FROM {source} GROUP BY 1;
    SELECT mode() WITHIN GROUP (ORDER BY {text}) FROM {source};
    SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY {text}) FROM {source};
    SELECT sum(length({text})), avg(length({text})), stddev(length({text})), corr(length({text}), t.id)
        FROM {source};
    SELECT bool_and({text} > 'a'), bit_or(length({text})), percentile_cont(0.5) WITHIN GROUP (ORDER BY
        length({text})) FROM {source};
    SELECT {text}, t.doc, count(*) FROM {source} GROUP BY ROLLUP (1, 2);
    SELECT DISTINCT {text} FROM {source};
    SELECT DISTINCT ON (t.doc, t.name) {text} FROM {source};
    SELECT {text} FROM {source} ORDER BY 1;
    SELECT {text} FROM {source} ORDER BY t.name LIMIT 2000;
    SELECT rank() OVER (ORDER BY {text}), ntile(3) OVER (PARTITION BY {text}) FROM {source};
    SELECT first_value({text}) OVER w, nth_value({text}, 2) OVER w, lead({text}) OVER w FROM {source}
        WINDOW w AS (ORDER BY t.id);
    SELECT max({text}) OVER (PARTITION BY t.doc) FROM {source};
    SELECT string_agg({text}, '') OVER (ORDER BY t.id ROWS 1 PRECEDING) FROM {source} WHERE t.id <= 1000;
    SELECT row_to_json(x) FROM (SELECT t.id, {text} AS v FROM {source}) x;
    SELECT unnest({_text}) FROM {source};
    SELECT count(*) FROM (SELECT generate_subscripts({_text}, 1) FROM {source}) x;
    SELECT string_to_table({text}, ' ') FROM {source};
    SELECT regexp_matches({text}, '[a-z]+', 'g') FROM {source};
    SELECT regexp_split_to_table({text}, ' +') FROM {source};
    SELECT e.* FROM {source}, json_each({json}) e;
    SELECT e.* FROM {source}, jsonb_each_text({jsonb}) e;
    SELECT jsonb_object_keys({jsonb}) FROM {source};
    SELECT json_array_elements_text(json_build_array({text})) FROM {source};
    SELECT {text}, g FROM {source}, generate_series(1, 3) g;
    SELECT {text}, o.name FROM {source} LEFT JOIN users o ON o.id = t.id + 1;
    SELECT {text}, o.name FROM {source} RIGHT JOIN users o ON o.id = t.id + 1;
    SELECT {text}, o.name FROM {source} FULL JOIN users o ON o.id = t.id + 1;
    SELECT {text} || o.body FROM {source} CROSS JOIN docs o;
    SELECT count(*) FROM {source} JOIN docs o ON o.body = {text};
    SELECT count(*) FROM {source} JOIN docs o ON o.body < {text};
    SELECT o.body FROM {source} JOIN docs o ON o.id < t.id % 2;
    SELECT o.* FROM {source} LEFT JOIN LATERAL (SELECT {text} || body FROM docs WHERE id = t.doc LIMIT 1)
        o ON true;
    SELECT (SELECT body || t.name FROM docs WHERE id = t.doc) FROM {source};
    SELECT ARRAY(SELECT body FROM docs WHERE id <= t.doc AND id < 2) FROM {source};
    SELECT count(*) FROM {source} WHERE {text} IN (SELECT body FROM docs);
    SELECT count(*) FROM docs WHERE body NOT IN (SELECT {text} FROM {source});
    SELECT {text} FROM {source} WHERE NOT EXISTS (SELECT FROM docs o WHERE o.body = {text});
    SELECT {text} FROM {source} UNION SELECT body FROM docs;
    SELECT {text} FROM {source} UNION ALL SELECT body FROM docs;
    SELECT {text} FROM {source} INTERSECT SELECT body FROM pages;
    SELECT {text} FROM {source} EXCEPT SELECT name FROM users;
    WITH x AS MATERIALIZED (SELECT t.id, {text} AS v FROM {source}) SELECT a.v, b.v FROM x a JOIN x b
        USING (id);
    WITH RECURSIVE r (n, v) AS (SELECT 1, {text} FROM {source} UNION ALL SELECT n + 1, v || n FROM r WHERE
        n < 3) TABLE r;
    SELECT string_agg(t.name, ',') OVER () FROM {source};
    SELECT t.name, (SELECT json_agg(name) FROM users) FROM {source};
    COPY (SELECT t.id, {text} FROM {source}) TO STDOUT
"""

WRITES = """
    INSERT INTO archive SELECT t.id, {unique} FROM {source};
    INSERT INTO archive SELECT t.id, {unique} FROM {source} ON CONFLICT (id) DO UPDATE SET body =
        excluded.body;
    INSERT INTO notes SELECT id, name, name FROM users ON CONFLICT (id) DO UPDATE SET body =
        rpad(notes.name, 100000);
    CREATE TABLE copied AS SELECT t.id, {unique} AS body FROM {source};
    UPDATE notes SET body = name || (SELECT body FROM docs WHERE id = 0);
    UPDATE notes SET body = rpad(name, 100000, 'lorem ');
    UPDATE pages SET body = body || id;
    UPDATE pages SET body = body || id, id = id + 100000;
    UPDATE notes n SET body = x.v FROM (SELECT t.id, {unique} AS v FROM {source}) x WHERE x.id = n.id;
    UPDATE notes n SET body = d.body || n.name FROM docs d WHERE d.id = n.id % 3;
    UPDATE notes SET body = (SELECT body || notes.name FROM docs WHERE id = notes.id % 3);
    UPDATE notes SET name = name RETURNING rpad(name, 100000);
    DELETE FROM notes RETURNING repeat(name, 10000);
    DELETE FROM pages RETURNING body || id;
    ALTER TABLE notes ALTER body TYPE text USING rpad(name, 100000);
    ALTER TABLE notes ADD padded text GENERATED ALWAYS AS (rpad(name, 100000)) STORED
"""
"""None of these fits. Each runs alone and in a transaction block."""

STATE = " UNION ALL ".join(
    f"SELECT count(*), sum(length(body)), sum(id) FROM {each}" for each in ("notes", "pages", "archive")
)


def _split(listed):
    return [" ".join(each.split()) for each in listed.split(";")]


def registry_calls():
    """Yield a template for each argument that can be long, of each function with a signature."""
    for name, overloads in OVERLOADS.items():
        for overload, _ in overloads if name not in ("_", "cast", "extract") else ():
            kinds = [each for each in overload.arguments if each not in IMPLICIT]
            for position in (at for at, kind in enumerate(kinds) if kind in LONG):
                values = [
                    f"{{{kind}}}" if at == position else _escaped(SHORT[kind])
                    for at, kind in enumerate(kinds)
                ]
                if name == "position":
                    yield f"position({values[1]} IN {values[0]})"
                else:
                    yield (
                        f"{name}({', '.join(values)})"
                        if name[0].isalpha()
                        else f"({values[0]} {name} {values[1]})"
                    )


def _escaped(constant):
    return constant.replace("{", "{{").replace("}", "}}")


def _filled(template, source, value):
    typed = {kind: form.format(value) for kind, form in LONG.items()}
    return template.format(source=source, unique=f"({value} || t.id)", **typed)


def statements(seed):
    """Return each function with a random source and use, and each other statement with several sources."""
    chance, found = random.Random(seed), []
    for template in dict.fromkeys([*registry_calls(), *_split(EXPRESSIONS)]):
        source, value = chance.choice(SOURCES)
        found.append(chance.choice(USES).format(value=_filled(template, source, value), source=source))
    for template in _split(QUERIES):
        found += [_filled(template, *each) for each in chance.sample(SOURCES, 3)]
    for template, prefix in itertools.product(_split(WRITES), ("", "BEGIN; ")):
        found.append(prefix + _filled(template, *chance.choice(SOURCES)))
    chance.shuffle(found)
    return found


class Server:
    """A server in a process of its own, which is killed at twice its limit."""

    def __init__(self, process, url):
        self.process, self.url = process, url

    def status_bytes(self, name):
        lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        return next((1024 * int(line.split()[1]) for line in lines if line.startswith(name)), 0)

    def take_peak(self):
        """Return the greatest resident size since the last call."""
        peak = self.status_bytes("VmHWM")
        Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")
        return peak

    def cpu_s(self):
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def until_idle(self):
        """Return how long the server goes on working, in seconds and in CPU seconds."""
        began_s, first = time.monotonic(), self.cpu_s()
        while time.monotonic() < began_s + 120:
            before, at_s = self.cpu_s(), time.monotonic()
            time.sleep(0.3)
            if self.cpu_s() - before < 0.035:
                break
        return at_s - began_s, before - first


@contextmanager
def limited_server(setup=SETUP):
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{probe.getsockname()[1]}"
    command = [sys.executable, "-m", "crescando_postgres", "--db", ":memory:", "--listen", address]
    settings = {"CRESCANDO_PASSWORD": "sesame", "CRESCANDO_MEMORY": f"{LIMIT_BYTES // 10**6}MB"}
    done = threading.Event()
    with subprocess.Popen(command, env=os.environ | settings) as process:
        server = Server(process, f"postgresql://crescando:sesame@{address}/crescando")

        def watch():
            while not done.wait(0.02) and server.status_bytes("VmRSS") < 2 * LIMIT_BYTES:
                pass
            process.kill()

        watcher = threading.Thread(target=watch)
        watcher.start()
        try:
            for _ in range(600):
                with suppress(psycopg.OperationalError), psycopg.connect(server.url):
                    break
                time.sleep(0.2)
            with psycopg.connect(server.url, autocommit=True) as connection:
                for each in setup:
                    connection.execute(each)
            yield server
        finally:
            done.set()
            watcher.join()


def send(url, statement, timeout_s):
    """Run a statement and discard its rows. Return its SQLSTATE, and the seconds beyond its timeout."""
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(f"SET statement_timeout = {int(1000 * timeout_s)}")
        if statement.startswith("BEGIN; "):
            connection.execute("BEGIN")
        statement, began_s, outcome = statement.removeprefix("BEGIN; "), time.monotonic(), "00000"
        try:
            if statement.startswith("COPY"):
                with connection.cursor().copy(statement) as rows:
                    sum(1 for _ in rows)
            elif statement.startswith(("SELECT", "WITH")):
                sum(1 for _ in connection.cursor().stream(statement))
            else:
                connection.execute(statement)
        except psycopg.Error as error:
            outcome = error.sqlstate or "08006"
            if outcome[:2] not in EXPECTED:
                outcome += f" {error}".partition("\n")[0]
        late_s = time.monotonic() - began_s - timeout_s
        connection.close()
    return outcome, late_s


EXPECTED = "00", "22", "53", "54", "57"
"""The classes of SQLSTATE: success, an invalid value, memory, a stated limit, and a timeout."""


@dataclass
class Report:
    """`late_s` is the longest time from the timeouts of a round until the server is idle."""

    outcomes: Counter = field(default_factory=Counter)
    peak_bytes: int = 0
    late_s: float = 0.0
    late_cpu_s: float = 0.0
    faults: list = field(default_factory=list)


def run(server, chosen, *, n_clients=N_CLIENTS, timeout_s=2.0, log=lambda line: None):
    """Send statements in rounds of one for each client."""
    report = Report()
    with psycopg.connect(server.url, autocommit=True) as own, ThreadPoolExecutor(n_clients) as clients:
        state, canary = own.execute(STATE).fetchall(), own.execute(CANARY).fetchall()
        for start in range(0, len(chosen), n_clients):
            batch = chosen[start : start + n_clients]
            results = list(clients.map(lambda each: send(server.url, each, timeout_s), batch))
            if any(outcome.startswith("08") for outcome, _ in results):
                report.faults.append(f"the server ended during {batch}")
                return report
            (working_s, cpu_s), peak = server.until_idle(), server.take_peak()
            late_s = max(max(late_s for _, late_s in results), 0) + working_s
            report.peak_bytes, report.late_s = max(report.peak_bytes, peak), max(report.late_s, late_s)
            report.late_cpu_s = max(report.late_cpu_s, cpu_s)
            report.outcomes.update(outcome[:5] for outcome, _ in results)
            report.faults += [
                f"{x}: {sql}" for sql, (x, _) in zip(batch, results, strict=True) if x[:2] not in EXPECTED
            ]
            log(f"{start}: peak {peak // 10**6} MB, work ended {late_s:.1f} s late")
            for sql, (outcome, own_s) in zip(batch, results, strict=True):
                if peak > PEAK_BYTES_MAX or late_s > LATE_S_MAX or n_clients == 1:
                    log(f"    {outcome} {own_s:+.1f} s: {sql}")
        if own.execute(STATE).fetchall() != state:
            report.faults.append("a statement that cannot fit has changed a table")
        if own.execute(CANARY).fetchall() != canary:
            report.faults.append("the first query has another result")
    return report


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--clients", type=int, default=N_CLIENTS)
    parser.add_argument("--timeout", type=float, default=2.0)
    parser.add_argument(
        "--match", nargs="+", default=[""], help="run only the statements with one of these strings"
    )
    options = parser.parse_args()
    chosen = [sql for sql in statements(options.seed) if any(each in sql for each in options.match)]
    with limited_server() as server:
        log = lambda line: print(line, flush=True)  # noqa: E731
        report = run(server, chosen, n_clients=options.clients, timeout_s=options.timeout, log=log)
    print(*report.faults, sep="\n")
    print(f"{len(chosen)} statements: {dict(report.outcomes)}")
    print(f"peak {report.peak_bytes // 10**6} MB; work ended at most {report.late_s:.1f} s late")


if __name__ == "__main__":
    main()
