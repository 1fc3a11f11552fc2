"""The guide's commands for a cluster, its servers and a follower run as written, except for addresses."""

import os
import re
from pathlib import Path

import pytest

from tests.cluster.nodes.clusters import free_ports
from tests.smoke import readme
from tests.system import needs

pytestmark = [pytest.mark.slow, needs("psql")]

GUIDE = Path(__file__).parents[3] / "docs" / "guide"

LOCAL_HOSTS = """
rsync() { mkdir -p "${3%%:*}"; cp -a "$2" "${3/:/\\/}"; }
scp() { mkdir -p "${3%:}"; cp -p "$2" "${3%:}"; }
stop_hosts() {
    for host in db1 db2 db3; do (cd $host/cluster && crescando down) & stops+=($!); done
    wait "${stops[@]}"
}
"""
"""Each host is a folder with its name."""


def block(page, beginning):
    blocks = re.findall(r"```(?:sh|text)\n(.*?)```", (GUIDE / page).read_text(encoding="utf-8"), re.DOTALL)
    (found,) = [each for each in blocks if each.startswith(beginning)]
    return found


def test_three_hosts_with_two_servers(tmp_path):
    on_host, on_operator = block("cluster.md", "cd cluster").splitlines()
    server = block("postgres.md", "crescando-postgres --db crescando://").split(" --ssl-cert")[0]
    url = block("postgres.md", "postgresql://crescando@db1").strip()
    steps = [
        LOCAL_HOSTS,
        block("cluster.md", "crescando hosts init"),
        "trap stop_hosts EXIT",
        *(f"(cd db{n}; {on_host}\n) & starts+=($!)" for n in (1, 2, 3)),
        'wait "${starts[@]}"',
        on_operator,
        block("cluster.md", "crescando certs issue client/app"),
        f"(cd app1; {block('cluster.md', 'crescando sql --db')})",
        block("postgres.md", "crescando certs issue client/pg1"),
        "echo secret | tee db1/password > db2/password",
        f"(cd db1; exec {server}) & first=$!",
        f"(cd db2; exec {server.replace('pg1', 'pg2').replace('--listen db1', '--listen db2')}) &",
        *(f"until pg_isready -h db{n} -p 5432; do kill -0 $first $!; sleep 0.2; done" for n in (1, 2)),
        f"psql {url} -c \"INSERT INTO items VALUES (2, 'cup')\"",
        "kill $first; wait $first",
        f"psql {url} -Atc \"SELECT 'items: ' || string_agg(name, ' ' ORDER BY id) FROM items\"",
    ]
    # The ports are fixed, so each process of the tests has addresses of its own.
    network = "127.{}.{}".format(*divmod(256 + os.getpid() % 60_000, 256))
    script = re.sub(r"\bdb(\d)\b", rf"{network}.\1", "\n".join(steps))

    assert "items: tea cup" in readme.run(script, tmp_path, PGPASSWORD="secret")


def test_a_follower_gets_a_role_for_dashboards(source, tmp_path):
    source.execute("CREATE TABLE flights AS SELECT generate_series(1, 99) AS id")
    (port,) = free_ports(1)
    steps = [
        block("follow.md", "pip install").splitlines()[-1],
        block("follow.md", 'psql "$SOURCE"'),
        block("follow.md", "export PGPASSWORD"),
        """psql "${COPY/crescando@/dash:change-me@}" -Atc "SELECT 'total: ' || sum(id) FROM flights" """,
    ]
    script = "\n".join(steps).replace("5433", str(port)).replace("shop", source.name)

    assert "total: 4950" in readme.run(script, tmp_path, SOURCE=source.url)
