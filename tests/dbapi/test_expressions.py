"""SQLAlchemy's intervals and generic functions, against the values that Python computes."""

import datetime as dt
from decimal import Decimal

import pytest
import sqlalchemy as sa
from sqlalchemy import func

pytestmark = pytest.mark.filterwarnings("error::sqlalchemy.exc.SAWarning", "ignore:Type object .*Interval")

HOUR, DAY = dt.timedelta(hours=1), dt.timedelta(days=1)
ROW = {
    "id": 1,
    "began": dt.datetime(2024, 2, 28, 22),
    "ended": dt.datetime(2024, 3, 1, 1, 30, 15, 4),
    "seen": dt.datetime(2024, 2, 29, tzinfo=dt.UTC),
    "opened": dt.date(2024, 2, 20),
    "due": dt.date(2024, 2, 23),
    "pause": dt.timedelta(minutes=-90),
    "n": 3,
}
trips = sa.Table(
    "trips",
    sa.MetaData(),
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("began", sa.DateTime),
    sa.Column("ended", sa.DateTime),
    sa.Column("seen", sa.DateTime(timezone=True)),
    sa.Column("opened", sa.Date),
    sa.Column("due", sa.Date),
    sa.Column("pause", sa.Interval),
    sa.Column("n", sa.Integer),
)
c, took = trips.c, trips.c.ended - trips.c.began
TOOK = ROW["ended"] - ROW["began"]


@pytest.fixture(scope="module")
def engine(shared_store):
    engine = sa.create_engine("crescando+dbapi://", connect_args={"database": shared_store})
    trips.create(engine)
    with engine.begin() as connection:
        connection.execute(trips.insert(), [ROW, dict.fromkeys(ROW) | {"id": 2}])
    yield engine
    trips.drop(engine)
    engine.dispose()


@pytest.fixture
def connection(engine):
    with engine.connect() as connection:
        yield connection


AS_IN_PYTHON = {
    "chain": lambda r: r["began"] + DAY + HOUR - r["pause"],
    "interval first": lambda r: r["pause"] + HOUR + r["began"],
    "parenthesised": lambda r: r["began"] - (r["pause"] - DAY),
    "aware": lambda r: r["seen"] + r["pause"] - HOUR,
    "difference": lambda r: r["ended"] - r["began"],
    "from a constant": lambda r: dt.datetime(2025, 1, 1) - r["began"],
    "aware difference": lambda r: r["seen"] - dt.datetime(2024, 1, 1, tzinfo=dt.timezone(HOUR)),
    "shifted by a difference": lambda r: r["ended"] + (r["ended"] - r["began"]),
    "difference of shifted": lambda r: r["ended"] + HOUR + DAY - r["began"] + r["pause"],
    "multiple": lambda r: r["began"] + r["n"] * r["pause"] * 2,
    "multiple of a constant": lambda r: r["began"] + r["n"] * HOUR,
    "fraction": lambda r: r["pause"] * 1.5 + (r["ended"] - r["began"]) / 4,
    "negation": lambda r: -(r["ended"] - r["began"]),
    "longer": lambda r: r["ended"] - r["began"] > DAY,
    "shorter": lambda r: r["ended"] - r["began"] + r["pause"] < DAY,
    "columns compared": lambda r: r["pause"] < r["ended"] - r["began"],
}


@pytest.mark.parametrize("compute", AS_IN_PYTHON.values(), ids=AS_IN_PYTHON)
def test_interval_arithmetic_agrees_with_python(connection, compute):
    query = sa.select(compute(c)).select_from(trips).order_by(c.id)
    assert connection.scalars(query).all() == [compute(ROW), None]
    other = trips.alias()
    assert connection.scalars(query.join(other, other.c.id == c.id)).all() == [compute(ROW), None]


@pytest.mark.parametrize(
    ("expression", "value"),
    [
        (c.opened + HOUR, dt.datetime(2024, 2, 20, 1)),
        (c.due - c.opened, 3),
        (c.began - c.opened, 8 * DAY + 22 * HOUR),
        (
            sa.select((c.began - c.opened).label("x")).where(c.id == 1).subquery().c.x + HOUR,
            8 * DAY + 23 * HOUR,
        ),
        (func.date_trunc("day", c.began) + HOUR, dt.datetime(2024, 2, 28, 1)),
        (c.began - func.date_trunc("day", c.began), 22 * HOUR),
        (sa.literal_column("began") + c.pause, dt.datetime(2024, 2, 28, 20, 30)),
        (c.pause + sa.text("INTERVAL '2 hours'"), HOUR / 2),
        (func.date_part("month", c.ended), 3),
        (func.current_time() >= dt.time(), True),
        (func.now() - c.began > DAY, True),
        (func.now() - DAY > c.seen, True),
        (took.between(DAY, 2 * DAY), True),
        (took.in_([TOOK, DAY]), True),
        (took.is_(None), False),
        (took > sa.text("INTERVAL '1 day'"), True),
        (sa.literal_column("INTERVAL '2 days'", sa.Interval) > took, True),
        (c.began + sa.text("INTERVAL '1 month'") + HOUR, dt.datetime(2024, 3, 28, 23)),
        (sa.extract("epoch", took), Decimal("99015.000004")),
        (sa.extract("day", took) * 100 + sa.extract("hour", took), 103),
        (sa.extract("minute", c.pause), -30),
        (func.greatest(c.pause, HOUR) * 2, 2 * HOUR),
        (sa.case((c.n > 0, took), else_=HOUR) + HOUR, TOOK + HOUR),
        (func.sum(took), TOOK),
        (func.sum(c.pause.distinct()), ROW["pause"]),
        (func.avg(took), TOOK),
        (func.max(c.ended) - func.min(c.began), TOOK),
        (func.sum(took).filter(c.pause < HOUR).over(order_by=took), TOOK),
        (func.aggregate_strings(sa.cast(c.n, sa.String), "+"), "3"),
        (func.localtimestamp() > c.began, True),
        (func.sysdate() > c.seen, True),
    ],
)
def test_expression(connection, expression, value):
    froms = sa.select(expression).get_final_froms()
    query = sa.select(expression).where(c.id == 1) if trips in froms else sa.select(expression)
    assert connection.scalar(query) == value


def test_intervals_as_literals_and_grouping_keys(connection):
    late = took + HOUR
    query = sa.select(late, func.count()).where(c.began + DAY < c.ended).group_by(late).order_by(late.desc())
    assert connection.execute(query).all() == [(TOOK + HOUR, 1)]
    literal = sa.select(c.began + DAY).where(took > HOUR)
    text = literal.compile(connection, compile_kwargs={"literal_binds": True})
    assert connection.exec_driver_sql(str(text)).all() == [(ROW["began"] + DAY,)]


@pytest.mark.parametrize("kind", [sa.Interval, None])
def test_intervals_in_executemany(connection, kind):
    step = sa.bindparam("step", type_=kind)
    update = trips.update().where(c.id == sa.bindparam("key")).values(began=c.began + step - HOUR, pause=took)
    connection.execute(update, [{"key": 1, "step": DAY}, {"key": 2, "step": None}])
    found = connection.execute(sa.select(c.began, c.pause).order_by(c.id)).all()
    assert found == [(ROW["began"] + DAY - HOUR, TOOK), (None, None)]


def test_a_copy_of_date_trunc_is_a_grouping_key(connection):
    query = sa.select(func.date_trunc("day", c.began)).where(c.id == 1)
    assert connection.scalar(query.group_by(func.date_trunc("day", c.began))) == dt.datetime(2024, 2, 28)
