"""The timed ORM operations. Each is one transaction, and returns values that the databases must agree on."""

from collections.abc import Iterator
from datetime import datetime, timedelta
from decimal import Decimal
from random import Random
from typing import Any
from uuid import UUID

from sqlalchemy import insert, select, update
from sqlalchemy.dialects import postgresql, sqlite
from sqlalchemy.orm import Session, selectinload

from benchmarks.orm import service
from benchmarks.orm.data import account_key, n_accounts, new_events
from benchmarks.orm.database import Work
from benchmarks.orm.models import Account, Counter, Event
from benchmarks.orm.reports import DAYS, REPORTS, START

MANY = 1000
SINGLES = 8
"""The runs of each single-row operation in a round."""


def get(session: Session, key: int) -> Any:
    return (event := session.get(Event, key)) and event.props


def add(session: Session, rows: list[dict[str, Any]]) -> int:
    session.add_all(events := [Event(**row) for row in rows])
    session.flush()
    return len({each.id for each in events})


def change(session: Session, key: UUID, lock: bool) -> None:
    session.get_one(Account, key, with_for_update=lock or None).balance += 1


def page(session: Session, at: datetime) -> list[int]:
    return [row[1] for row in service.page(session, at)]


def upsert(session: Session, name: str) -> int:
    new = (sqlite if session.bind.name == "sqlite" else postgresql).insert(Counter).values(name=name, value=1)
    new = new.on_conflict_do_update(index_elements=["name"], set_={"value": Counter.value + 1})
    return session.scalars(new.returning(Counter.value)).one()


def bulk_insert(session: Session, rows: list[dict[str, Any]]) -> None:
    session.execute(insert(Event), rows)


def bulk_update(session: Session, rows: list[dict[str, Any]]) -> None:
    session.execute(update(Event), rows)


def load(session: Session, first: int) -> Decimal:
    events = session.scalars(select(Event).where(Event.id.between(first, first + MANY - 1)))
    return sum(each.amount for each in events)


def load_related(session: Session, keys: list[UUID]) -> dict[str, int]:
    query = select(Account).where(Account.id.in_(keys)).options(selectinload(Account.events))
    return {each.name: len(each.events) for each in session.scalars(query)}


def one_round(number: int, n_rows: int) -> Iterator[tuple[str, Work, *tuple[Any, ...]]]:
    """Yield the label, function and arguments of each operation. A round deletes one account."""
    random, accounts = Random(number), n_accounts(n_rows)
    kept = range(accounts // 2)
    for _ in range(SINGLES):
        yield "get by key", get, random.randint(1, n_rows)
        yield "insert one", add, new_events(random, n_rows, 1)
        yield "update one", change, account_key(random.choice(kept)), False
        yield "locked update", change, account_key(random.choice(kept)), True
        yield "upsert", upsert, f"name {random.randrange(20)}"
        yield "keyset page", page, START + timedelta(days=random.randrange(DAYS // 2))
    yield "insert 1,000 objects", add, new_events(random, n_rows, MANY)
    yield "bulk insert of 1,000", bulk_insert, new_events(random, n_rows, MANY)
    # An update of a deleted event would raise. The factor is the one in data.EVENTS.
    keys = [
        key
        for key in random.sample(range(1, n_rows + 1), min(n_rows, 3 * MANY))
        if key * 7919 % accounts in kept
    ]
    yield "bulk update of 1,000", bulk_update, [{"id": key, "amount": Decimal(number)} for key in keys[:MANY]]
    yield "load 1,000 objects", load, random.randint(1, max(1, n_rows - MANY))
    yield "load a relationship", load_related, list(map(account_key, random.sample(kept, 10)))
    yield "delete with cascade", service.close_account, account_key(accounts - 1 - number)
    for name in REPORTS:
        yield f"report: {name}", service.report, name
