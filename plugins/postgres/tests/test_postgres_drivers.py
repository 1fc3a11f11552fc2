"""Applications on psycopg, asyncpg and SQLAlchemy's PostgreSQL dialect."""

import asyncio
import datetime as dt
from decimal import Decimal

import pytest

COLUMNS = (
    "id int8 PRIMARY KEY, name text, price numeric(8, 2), ratio float8, sold bool, day date, at timestamp"
)
ROWS = [
    (
        1 << 40,
        "it's ü",
        Decimal("12.50"),
        0.1,
        True,
        dt.date(2024, 2, 29),
        dt.datetime(2024, 3, 1, 4, 5, 6, 7),
    ),
    (1 << 41, None, None, None, None, None, None),
]


@pytest.mark.parametrize("binary", [False, True], ids=["text", "binary"])
def test_psycopg_writes_and_reads_in_transactions(server, binary):
    psycopg = pytest.importorskip("psycopg")
    table = f"psycopg_{binary}"
    with psycopg.connect(server.conninfo) as connection, connection.cursor(binary=binary) as cursor:
        cursor.execute(f"CREATE TABLE {table} ({COLUMNS})")
        cursor.executemany(f"INSERT INTO {table} VALUES (%s, %s, %s, %s, %s, %s, %s)", ROWS)
        connection.commit()

        assert cursor.execute(f"DELETE FROM {table} WHERE id = %s", [ROWS[1][0]]).rowcount == 1
        with pytest.raises(psycopg.errors.UniqueViolation):
            cursor.execute(f"INSERT INTO {table} (id) VALUES (%s)", [ROWS[0][0]])
        with pytest.raises(psycopg.errors.InFailedSqlTransaction):
            cursor.execute("SELECT 1")
        connection.rollback()

        # psycopg prepares a statement after five executions.
        for _ in range(7):
            assert (
                cursor.execute(f"SELECT * FROM {table} WHERE id > %s ORDER BY name", [0]).fetchall() == ROWS
            )


def test_an_asyncpg_pool_serves_concurrent_tasks(server):
    asyncpg = pytest.importorskip("asyncpg")

    async def deposit(pool):
        while True:
            try:
                async with pool.acquire() as connection, connection.transaction():
                    query = "UPDATE pooled SET price = price + $1 WHERE id = $2 RETURNING price"
                    return await connection.fetchval(query, Decimal("0.25"), ROWS[0][0])
            except asyncpg.SerializationError:
                continue

    async def application():
        async with asyncpg.create_pool(server.url, min_size=4, max_size=4) as pool:
            await pool.execute(f"CREATE TABLE pooled ({COLUMNS})")
            await pool.executemany("INSERT INTO pooled VALUES ($1, $2, $3, $4, $5, $6, $7)", ROWS[:1])
            assert await pool.copy_records_to_table("pooled", records=ROWS[1:]) == "COPY 1"
            reads = (pool.fetchrow("SELECT * FROM pooled WHERE id = $1", row[0]) for row in ROWS * 8)
            assert list(map(tuple, await asyncio.gather(*reads))) == ROWS * 8
            assert await pool.fetchval("SELECT count(*) FROM pooled WHERE id = ANY($1)", [1, 1 << 41]) == 1
            return await asyncio.gather(*(deposit(pool) for _ in range(6)))

    prices = asyncio.run(asyncio.wait_for(application(), 300))

    assert sorted(prices) == [Decimal("12.50") + Decimal("0.25") * n for n in range(1, 7)]


def test_sqlalchemy_maps_and_reflects_a_model(server):
    pytest.importorskip("psycopg")
    sa, orm = pytest.importorskip("sqlalchemy"), pytest.importorskip("sqlalchemy.orm")

    class Base(orm.DeclarativeBase):
        pass

    class Author(Base):
        __tablename__ = "author"
        id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
        name: orm.Mapped[str] = orm.mapped_column(sa.String(40), unique=True)
        books: orm.Mapped[list[Book]] = orm.relationship(cascade="all, delete-orphan")

    class Book(Base):
        __tablename__ = "book"
        id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
        author_id: orm.Mapped[int] = orm.mapped_column(sa.ForeignKey("author.id"))
        price: orm.Mapped[Decimal] = orm.mapped_column(sa.Numeric(6, 2))
        added: orm.Mapped[dt.datetime] = orm.mapped_column(server_default=sa.func.now())

    engine = sa.create_engine(sa.make_url(server.url).set(drivername="postgresql+psycopg"))
    try:
        Base.metadata.create_all(engine)
        with orm.Session(engine) as session:
            first = Author(name="first", books=[Book(price=Decimal("9.50")), Book(price=Decimal(3))])
            session.add_all([first, Author(name="second", books=[Book(price=Decimal(1))])])
            session.commit()
            assert isinstance(first.books[0].added, dt.datetime)

            totals = sa.select(Author.name, sa.func.sum(Book.price)).join(Book).group_by(Author.name)
            assert session.execute(totals.order_by(Author.name)).all() == [("first", 12.5), ("second", 1)]

            session.add(Author(name="first"))
            with pytest.raises(sa.exc.IntegrityError):
                session.commit()
            session.rollback()

            session.delete(first)
            session.commit()
            assert session.scalars(sa.select(Book.price)).all() == [1]

        book = sa.Table("book", sa.MetaData(), autoload_with=engine)
        assert [str(column.type) for column in book.c] == ["INTEGER", "INTEGER", "NUMERIC(6, 2)", "TIMESTAMP"]
        assert [key.target_fullname for key in book.foreign_keys] == ["author.id"]
        Base.metadata.drop_all(engine)
        assert not sa.inspect(engine).has_table("book")
    finally:
        engine.dispose()
