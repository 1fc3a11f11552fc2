"""The dialect under ``create_async_engine``."""

import asyncio
import threading
import uuid

import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

import crescando
from crescando import dbapi
from crescando.dbapi import connection as driver
from crescando.engine import paging
from crescando.query.postgres.executor import PostgresExecutor


class Base(orm.DeclarativeBase):
    pass


class Counter(Base):
    __tablename__ = "counters"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    token: orm.Mapped[uuid.UUID] = orm.mapped_column(server_default=sa.text("gen_random_uuid()"))
    n: orm.Mapped[int] = orm.mapped_column(unique=True)


INCREMENT = sa.update(Counter).values(n=Counter.n + 1)


def run(store, test):
    async def main():
        engine = create_async_engine("crescando://", connect_args={"database": store})
        try:
            async with engine.begin() as connection:
                await connection.run_sync(Base.metadata.create_all)
                await connection.execute(sa.insert(Counter).values(n=0))
            async with asyncio.timeout(120):
                await test(engine)
        finally:
            await engine.dispose()

    asyncio.run(main())


def test_tasks_wait_for_each_others_locks_without_blocking_the_loop(store):
    async def increment(engine):
        async with AsyncSession(engine) as session, session.begin():
            counter = await session.get(Counter, 1, with_for_update=True)
            await asyncio.sleep(0)
            counter.n += 1

    async def test(engine):
        await asyncio.gather(*(increment(engine) for _ in range(40)))

    run(store, test)
    assert store.sql("SELECT n FROM counters").rows() == [(40,)]


@pytest.mark.parametrize("level", ["READ COMMITTED", "AUTOCOMMIT"])
@pytest.mark.parametrize("is_many", [False, True])
def test_a_cancelled_write_has_no_effect_and_keeps_no_lock(store, level, is_many):
    async def write(engine):
        async with engine.execution_options(isolation_level=level).begin() as connection:
            statement = sa.text("UPDATE counters SET n = n + :step")
            await connection.execute(statement, [{"step": 100}] * (1 + is_many))

    async def test(engine):
        async with engine.begin() as holder:
            await holder.execute(INCREMENT)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(write(engine), 0.2)
        async with engine.begin() as connection:
            await connection.execute(INCREMENT)

    run(store, test)
    assert store.sql("SELECT n FROM counters").rows() == [(2,)]


def test_a_cancelled_batch_that_starts_after_the_rollback_has_no_effect(store, monkeypatch):
    entered, rolled_back, ended = threading.Event(), threading.Event(), threading.Event()
    run_many, release = PostgresExecutor.run_many, driver._release

    def run_late(*args):
        entered.set()
        rolled_back.wait(60)
        try:
            return run_many(*args)
        finally:
            ended.set()

    def release_late(*args):
        rolled_back.set()
        ended.wait(60)
        release(*args)

    async def write(engine):
        async with engine.begin() as connection:
            await connection.execute(sa.text("UPDATE counters SET n = n + :step"), [{"step": 1}] * 2)

    async def test(engine):
        monkeypatch.setattr(PostgresExecutor, "run_many", run_late)
        monkeypatch.setattr(driver, "_release", release_late)
        task = asyncio.create_task(write(engine))
        await asyncio.to_thread(entered.wait, 60)
        task.cancel()
        await asyncio.wait([task])

    run(store, test)
    assert store.sql("SELECT n FROM counters").rows() == [(0,)]


def test_errors_savepoints_and_batches(store):
    async def test(engine):
        async with AsyncSession(engine) as session, session.begin():
            await session.execute(sa.insert(Counter), [{"n": 1}, {"n": 2}])
            with pytest.raises(sa.exc.IntegrityError):
                async with session.begin_nested():
                    session.add_all([Counter(n=3), Counter(n=1)])
            session.add(added := Counter(n=4))
            assert await session.scalar(sa.select(Counter.n).where(Counter.id > 3)) == 4
            assert await session.scalar(sa.select(Counter).filter_by(token=added.token)) is added

    run(store, test)
    assert store.sql("SELECT n FROM counters ORDER BY n").rows() == [(0,), (1,), (2,), (4,)]


def test_a_large_result_is_buffered_or_streamed(store, monkeypatch):
    monkeypatch.setattr(paging, "PAGE_ROWS", 100)

    async def test(engine):
        async with engine.begin() as connection:
            await connection.exec_driver_sql("INSERT INTO counters (n) SELECT generate_series(1, 999)")
        async with engine.connect() as connection:
            assert sorted(await connection.scalars(sa.select(Counter.n))) == list(range(1000))
            streamed = await connection.stream_scalars(sa.select(Counter.n))
            assert sorted([n async for n in streamed]) == list(range(1000))

    run(store, test)


def test_a_loop_of_queries_lets_other_tasks_run(store):
    async def test(engine):
        other = asyncio.create_task(asyncio.sleep(0.01))
        async with engine.connect() as connection:
            for _ in range(100_000):
                if other.done():
                    return
                await connection.exec_driver_sql("SELECT 1")
        pytest.fail("the other task has not run")

    run(store, test)


def test_the_url_has_the_same_options_and_dispose_releases_the_directory(tmp_path):
    async def main():
        engine = create_async_engine(f"crescando:///{tmp_path}/db?constraints=record&sync=os")
        async with engine.begin() as connection:
            with pytest.warns(dbapi.UnenforcedConstraintWarning):
                await connection.run_sync(Base.metadata.create_all)
            await connection.execute(sa.insert(Counter), [{"n": 1}, {"n": 1}])
        await engine.dispose()

    asyncio.run(main())
    with crescando.open(tmp_path / "db") as store:
        assert store.table("counters").count() == 2
