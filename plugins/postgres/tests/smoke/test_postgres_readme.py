"""The README's follower runs as written, except for its port and the database's name."""

from tests.cluster.nodes.clusters import free_ports
from tests.smoke import readme
from tests.system import needs

pytestmark = needs("psql")

CHANGE = """
psql "$SOURCE" -c 'UPDATE orders SET total = 3 WHERE id <= 1000'
until [ "$(psql "$COPY" -Atc 'SELECT max(total) FROM orders')" != 1 ]; do sleep 0.1; done
psql "$COPY" -Atc "SELECT 'total: ' || sum(total) FROM orders"
"""


def test_follower_copies_a_table_and_applies_a_change(source, tmp_path):
    source.execute("CREATE TABLE orders (id int PRIMARY KEY, total int)")
    source.execute("INSERT INTO orders SELECT generate_series(1, 50000), 1")
    (port,) = free_ports(1)
    script = readme.commands("Follow PostgreSQL").replace("5433", str(port)).replace("shop", source.name)

    output = readme.run(script + CHANGE, tmp_path, SOURCE=source.url)

    assert " 50000\n(1 row)" in output
    assert "total: 52000" in output
