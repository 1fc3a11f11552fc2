"""The service's transactions, and the FastAPI application that routes requests to them."""

from collections.abc import Callable
from datetime import datetime, timedelta
from decimal import Decimal
from inspect import signature
from typing import Any
from uuid import UUID

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel
from sqlalchemy import exc, select, tuple_, update
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.orm import Session

from benchmarks.orm.database import Database, Work
from benchmarks.orm.models import Account, Counter, Event, Job, Kind
from benchmarks.orm.reports import REPORTS

ROUTES: list[Work] = []


class NewEvent(BaseModel):
    account_id: UUID
    kind: Kind
    at: datetime
    duration: timedelta
    amount: Decimal
    props: dict[str, Any]


def route(work: Work) -> Work:
    """Serve a transaction as ``POST /<its name>``."""
    ROUTES.append(work)
    return work


@route
def sign_up(session: Session, name: str) -> UUID:
    session.add(new := Account(name=name, plan="free", tags=["new", "größe"], balance=0))
    session.flush()
    return new.id


@route
def account(session: Session, key: UUID) -> list[Any]:
    found = session.get_one(Account, key)
    return [found.name, found.plan, found.tags, found.balance, found.spent]


@route
def close_account(session: Session, key: UUID) -> None:
    session.delete(session.get_one(Account, key))


@route
def ingest(session: Session, batch: list[NewEvent]) -> list[int]:
    session.add_all(events := [Event(**dict(each)) for each in batch])
    session.flush()
    return [each.id for each in events]


@route
def increment(session: Session, name: str) -> int:
    change = update(Counter).where(Counter.name == name).values(value=Counter.value + 1)
    return session.scalars(change.returning(Counter.value)).one()


@route
def upsert(session: Session, name: str) -> int:
    new = insert(Counter).values(name=name, value=1)
    change = new.on_conflict_do_update(
        index_elements=["name"], set_={"value": Counter.value + new.excluded.value}
    )
    return session.scalars(change.returning(Counter.value)).one()


@route
def transfer(session: Session, source: UUID, target: UUID, amount: Decimal) -> Decimal:
    # Deadlocks are prevented by locking in key order, and by FOR NO KEY UPDATE, which admits new events.
    lock = {"key_share": True}
    locked = {key: session.get_one(Account, key, with_for_update=lock) for key in sorted((source, target))}
    locked[source].balance -= amount
    locked[target].balance += amount
    return locked[source].balance


@route
def enqueue(session: Session, name: str) -> int | None:
    new = insert(Job).values(name=name).on_conflict_do_nothing(index_elements=["name"], index_where=~Job.done)
    return session.scalar(new.returning(Job.id))


@route
def claim(session: Session) -> int | None:
    oldest = select(Job).where(~Job.done).order_by(Job.id).limit(1)
    if (job := session.scalar(oldest.with_for_update(skip_locked=True))) is None:
        return None
    job.done = True
    return job.id


@route
def page(session: Session, at: datetime, after: int = 0) -> list[list[Any]]:
    query = select(Event).where(tuple_(Event.at, Event.id) > (at, after)).order_by(Event.at, Event.id)
    events = session.scalars(query.limit(50))
    return [[e.at, e.id, e.account_id, e.kind, e.duration, e.amount, e.props] for e in events]


@route
def report(session: Session, name: str) -> list[list[Any]]:
    return [list(row) for row in session.execute(REPORTS[name])]


def create_app(database: Database) -> FastAPI:
    """Return the application, which runs each request in one transaction."""
    app = FastAPI()
    for work in ROUTES:
        app.post(f"/{work.__name__}")(_endpoint(database, work))
    return app


def _endpoint(database: Database, work: Work) -> Callable[..., Any]:
    async def endpoint(**arguments: Any) -> Any:
        try:
            return await database.run(lambda session: work(session, **arguments))
        except exc.NoResultFound:
            raise HTTPException(404) from None
        except exc.IntegrityError:
            raise HTTPException(409) from None
        except exc.DataError:
            raise HTTPException(422) from None

    # FastAPI reads a request's parameters from the signature.
    declared = signature(work)
    endpoint.__signature__ = declared.replace(parameters=list(declared.parameters.values())[1:])
    return endpoint
