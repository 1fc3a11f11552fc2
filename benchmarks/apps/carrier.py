"""The carrier's database: a year of parcels that ends today, and the transaction that continues it."""

from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from itertools import pairwise
from pathlib import Path
from typing import Any

DAYS = 365

_TRANSACTION = r"""
\set recipient random(0, {recipients} - 1)
\set earlier {shipments} - random(1, 100)
\set grams random(50, 29000)
BEGIN;
UPDATE marker SET n = n + 1 RETURNING n \gset
\set shipment {shipments} + :n
\set parcel :shipment * 5
\set shipper :recipient % {shippers}
INSERT INTO shipments VALUES (md5('shipment ' || :shipment)::uuid, :shipper,
    md5('recipient ' || :recipient)::uuid, 'standard', 'in transit', now(), NULL,
    jsonb_build_object('signature', false, 'channel', 'api'));
INSERT INTO parcels VALUES (:parcel, md5('shipment ' || :shipment)::uuid, :shipper, 1 + :n % 5, :grams,
    NULL, now(), repeat(md5('label ' || :shipment), 5));
INSERT INTO scans VALUES (:parcel, :parcel, :n % {depots}, now(),
    jsonb_build_object('grams', :grams::integer, 'belt', :n % 4, 'counter', :parcel * 2));
UPDATE shipments SET status = 'delivered' WHERE id = md5('shipment ' || :earlier)::uuid;
COMMIT;
"""


def _script(name: str) -> str:
    return Path(__file__).with_name(name).read_text("utf-8")


@dataclass(frozen=True)
class Carrier:
    """A carrier with 100 shippers, a million parcels and as many scans at scale 1."""

    scale: float = 1.0
    today: date = field(default_factory=lambda: datetime.now(UTC).date())

    @property
    def sizes(self) -> dict[str, int]:
        """The numbers of the entities that determine all rows. A shipment has three parcels on average."""
        n_shipments = max(round(333_335 * self.scale), 500)
        n_shippers = max(round(100 * self.scale), 2)
        return {
            "shippers": n_shippers,
            "depots": max(n_shippers // 2, 2),
            "recipients": n_shipments // 5,
            "shipments": n_shipments,
        }

    @property
    def transaction(self) -> str:
        """The source's writes, as a pgbench script."""
        return _TRANSACTION.format(**self.sizes)

    def generate(self, link: Any) -> None:
        """Create and fill the tables on the source."""
        link.execute(_script("schema.sql"))
        # The last partition is at least next month's, so that the writes always have one.
        months = sorted({(self.today + timedelta(days)).replace(day=1) for days in range(-DAYS - 1, 63)})
        for start, end in pairwise(months):
            link.execute(
                f"CREATE TABLE scans_{start:%Y_%m} PARTITION OF scans "
                f"FOR VALUES FROM ('{start} 00:00Z') TO ('{end} 00:00Z')"
            )
        link.execute(_script("rows.sql").format(**self.sizes, today=self.today))
        link.execute("VACUUM ANALYZE")
