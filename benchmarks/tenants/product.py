"""The product's tables: two years of events that end today, and the transaction that continues them.

Each key is the MD5 hash of a name such as ``member 7.2``, the third member of the seventh account. The
events, members and projects of account ``k`` are roughly proportional to ``1 / k``.
"""

import hashlib
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from typing import Any
from uuid import UUID

from benchmarks.dashboards.shop import DAYS, define_macros

COLUMNS = {
    "accounts": "id uuid NOT NULL, name text NOT NULL, plan text NOT NULL",
    "members": "id uuid NOT NULL, account_id uuid, name text NOT NULL, role text NOT NULL, "
    "seen_at timestamptz",
    "projects": "id uuid NOT NULL, account_id uuid, name text NOT NULL, archived boolean NOT NULL",
    "invoices": "id uuid NOT NULL, account_id uuid, status text NOT NULL, "
    "amount numeric(10,2) NOT NULL, issued_at timestamptz NOT NULL",
    "events": "id uuid NOT NULL, account_id uuid, member_id uuid, project_id uuid, "
    "kind text NOT NULL, millis integer, cost numeric(8,4) NOT NULL, props jsonb, "
    "created_at timestamptz NOT NULL",
}

INDEXES = (
    "events (account_id, created_at)",
    "invoices (account_id, issued_at)",
    "members (account_id)",
    "projects (account_id)",
)

KINDS = ["view", "edit", "comment", "share", "export", "error"]
"""The most frequent first."""

_INVOICES_PER_ACCOUNT = 24

_MACROS = """
CREATE MACRO key_of(name) AS md5(name)::UUID;
CREATE MACRO n_members(k) AS 4 + {accounts} * 4 // k;
CREATE MACRO n_projects(k) AS 2 + {accounts} // 2 // k;
CREATE MACRO days_before(days) AS '{today}'::TIMESTAMPTZ - to_microseconds((days * 86400e6)::BIGINT);
CREATE TEMPORARY VIEW tenants AS SELECT k FROM range(1, {accounts} + 1) r (k);
"""

_ROWS = {
    "accounts": "SELECT key_of('account ' || k), 'Account ' || k, pick(k, 1, ['free', 'team', 'business']) "
    "FROM tenants",
    "members": "SELECT key_of('member ' || k || '.' || j), key_of('account ' || k), "
    "'Member ' || k || '.' || j, pick(k * 4096 + j, 2, ['editor', 'viewer', 'admin']), NULL "
    "FROM (SELECT k, unnest(range(n_members(k))) AS j FROM tenants) ORDER BY 1",
    "projects": "SELECT key_of('project ' || k || '.' || j), key_of('account ' || k), "
    "'Project ' || k || '.' || j, uniform(k * 4096 + j, 3) < 0.1 "
    "FROM (SELECT k, unnest(range(n_projects(k))) AS j FROM tenants) ORDER BY 1",
    "invoices": "SELECT key_of('invoice ' || i), key_of('account ' || i % {accounts} + 1), "
    "pick(i, 4, ['paid', 'open', 'void']), (skewed(i, 5, 200000) + 900) / 100, "
    "days_before(({invoices} - i) / {invoices} * {days}) FROM range({invoices}) r (i)",
    "events": "SELECT key_of('event ' || i), key_of('account ' || k), "
    "key_of('member ' || k || '.' || skewed(i, 7, n_members(k)) - 1), "
    "mostly(i, 8, key_of('project ' || k || '.' || skewed(i, 9, n_projects(k)) - 1)), "
    "pick(i, 10, {kinds}), mostly(i, 11, skewed(i, 12, 1500)), skewed(i, 13, 5000) / 10000, "
    "json_object('client', pick(i, 14, ['web', 'desktop', 'mobile', 'api']), 'page', skewed(i, 15, 40)), "
    "days_before(({events} - i - uniform(i, 16)) / {events} * {days}) "
    "FROM (SELECT i, floor(({accounts} + 1) ** uniform(i, 6))::BIGINT AS k FROM range({events}) r (i))",
}

_TRANSACTION = r"""
\set account least(int(pow({accounts} + 1, random(0, 999999) / 1000000.0) - 0.499), {accounts})
\set member random(0, 3 + {accounts} * 4 / :account)
\set project random(0, 1 + {accounts} / 2 / :account)
\set millis random(1, 1500)
BEGIN;
UPDATE marker SET n = n + 1 RETURNING n \gset
INSERT INTO events VALUES (md5('new event ' || :n)::uuid, md5('account ' || :account)::uuid,
    md5('member ' || :account || '.' || :member)::uuid, md5('project ' || :account || '.' || :project)::uuid,
    (ARRAY{kinds})[:n % 3 + 1], :millis, :millis / 10000.0,
    jsonb_build_object('client', 'web', 'page', :millis % 40 + 1), now());
UPDATE members SET seen_at = now() WHERE id = md5('member ' || :account || '.' || :member)::uuid;
\if :n % 10 = 0
INSERT INTO invoices VALUES (md5('new invoice ' || :n)::uuid, md5('account ' || :account)::uuid, 'open',
    :millis / 10.0, now());
\endif
COMMIT;
"""


def account_key(number: int) -> UUID:
    """Return the key of an account. The largest has the number 1."""
    return UUID(hashlib.md5(f"account {number}".encode(), usedforsecurity=False).hexdigest())


@dataclass(frozen=True)
class Product:
    """A product with 500 accounts and three million events in time order at scale 1."""

    scale: float = 1.0
    today: date = field(default_factory=lambda: datetime.now(UTC).date())

    @property
    def n_accounts(self) -> int:
        """The number of tenants."""
        return max(round(500 * self.scale), 10)

    @property
    def sizes(self) -> dict[str, int]:
        """The number of rows by table."""
        n = self.n_accounts
        return {
            "accounts": n,
            "members": sum(4 + n * 4 // k for k in range(1, n + 1)),
            "projects": sum(2 + n // 2 // k for k in range(1, n + 1)),
            "invoices": n * _INVOICES_PER_ACCOUNT,
            "events": max(round(3_000_000 * self.scale), 50),
        }

    @property
    def transaction(self) -> str:
        """The source's writes, as a pgbench script."""
        return _TRANSACTION.format(**self.sizes, kinds=KINDS)

    def generate(self, duck: Any) -> None:
        """Create the tables in an empty DuckDB database."""
        values = {**self.sizes, "today": self.today, "days": DAYS, "kinds": KINDS}
        define_macros(duck)
        duck.execute(_MACROS.format(**values))
        for table, columns in COLUMNS.items():
            duck.execute(f"CREATE TABLE {table} ({columns})")
            duck.execute(f"INSERT INTO {table} {_ROWS[table].format(**values)}")
