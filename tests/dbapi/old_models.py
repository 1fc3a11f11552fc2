"""Models with every type. As a program, it fills a directory under an earlier release."""

import datetime as dt
import pickle
import sys
import uuid
import warnings
from decimal import Decimal

import sqlalchemy as sa
from sqlalchemy.dialects import postgresql as pg

KEY, HOUR = uuid.UUID(int=0xAB << 100), dt.timedelta(hours=1)
VALUES = {
    "boolean": (sa.Boolean, True),
    "small": (sa.SmallInteger, -7),
    "big": (sa.BigInteger, 2**63 - 1),
    "float": (sa.Float, 0.1),
    "sized": (sa.Numeric(18, 4), Decimal("12345678901234.5678")),
    "unsized": (sa.Numeric, Decimal("1.5")),
    "string": (sa.String(2), "overlong"),
    "digest": (sa.CHAR(32), KEY.hex),
    "binary": (sa.LargeBinary, b"\0\xff"),
    "pickled": (sa.PickleType, {1, 2}),
    "date": (sa.Date, dt.date(2024, 2, 29)),
    "naive": (sa.DateTime, dt.datetime(1970, 1, 2, 3, 4, 5, 6)),
    "aware": (sa.DateTime(timezone=True), dt.datetime(2024, 1, 2, tzinfo=dt.UTC)),
    "enum": (sa.Enum("red", "green", name="colour"), "green"),
    "inet": (pg.INET, "10.0.0.1"),
    "integers": (sa.ARRAY(sa.Integer), [1, None]),
    "emulated": (sa.Interval(native=False), HOUR),
    "own interval": (pg.INTERVAL, HOUR),
    "uuid": (sa.Uuid, KEY),
    "UUID": (sa.UUID, KEY),
    "uuid string": (sa.Uuid(as_uuid=False), str(KEY)),
    "uuids": (sa.ARRAY(sa.UUID), [KEY, None]),
    "time": (sa.Time, dt.time(9, 30, 0, 5)),
    "times": (sa.ARRAY(sa.Time), [dt.time(9, 30)]),
    "interval": (sa.Interval, dt.timedelta(days=-400, microseconds=1)),
    "intervals": (sa.ARRAY(sa.Interval), [50 * HOUR, None, -HOUR]),
    "json": (sa.JSON, {"b": 1, "a": "é"}),
    "jsonb": (pg.JSONB, {"b": [1.5, None], "a": "é"}),
}
CONVERTED = list(VALUES)[list(VALUES).index("uuid") :]

metadata = sa.MetaData()
kinds = sa.Table(
    "Every Type",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    *(sa.Column(name, kind) for name, (kind, _) in VALUES.items()),
    sa.Column("settings", pg.JSONB, server_default='{"b":1,  "a":2}'),
)
sites = sa.Table(
    "sites",
    metadata,
    sa.Column("id", sa.Uuid, primary_key=True),
    sa.Column("name", sa.Text, unique=True),
    sa.Column("quota", sa.Integer, sa.CheckConstraint("quota >= 0", name="has_quota")),
    sa.Column("token", sa.Uuid, unique=True, index=True),
)
visits = sa.Table(
    "visits",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("site", sa.ForeignKey("sites.id", ondelete="CASCADE")),
)


def read(connection):
    return [list(map(tuple, connection.execute(x.select().order_by(x.c.id)))) for x in (kinds, sites, visits)]


def main(url):
    warnings.simplefilter("ignore")
    engine = sa.create_engine(url)
    metadata.create_all(engine)
    with engine.connect() as connection:
        connection.exec_driver_sql("ALTER TABLE visits ALTER COLUMN id DROP IDENTITY")
    with engine.begin() as connection:
        connection.execute(kinds.insert(), {name: value for name, (_, value) in VALUES.items()})
        connection.execute(kinds.insert())
        connection.execute(kinds.insert(), {"intervals": [], "uuids": [], "json": None})
        connection.execute(sites.insert(), {"id": KEY, "name": "a", "quota": 1, "token": KEY})
        connection.execute(visits.insert(), [{"site": KEY}] * 3)
        connection.execute(visits.delete().where(visits.c.id == 3))
    with engine.connect() as connection:
        pickle.dump(read(connection), sys.stdout.buffer)
    engine.dispose()


if __name__ == "__main__":
    main(sys.argv[1])
