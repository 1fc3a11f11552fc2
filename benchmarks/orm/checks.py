"""Sends requests in a fixed order to compare the responses, and concurrently to check the invariants."""

from collections import Counter as Tally
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from random import Random
from typing import Any

from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from sqlalchemy import func, select
from sqlalchemy.orm import Session

from benchmarks.orm.data import account_key, new_events
from benchmarks.orm.models import Account, Base, Counter, Event, Job
from benchmarks.orm.reports import REPORTS, START
from benchmarks.orm.targets import Target

THREADS = 8
BATCH = 50


def responses(target: Target, n_rows: int) -> dict[str, Any]:
    """Use every route, also with requests that must be refused, and return the responses by label."""
    send, first, second = target.request, account_key(0), account_key(1)
    _, new = send("sign_up", name="new")
    batch = new_events(Random(0), n_rows, BATCH)
    found = {
        "schema drift": target.run(_drift),
        "generated key": send("account", key=new),
        "duplicate name": send("sign_up", name="new"),
        "long name": send("sign_up", name="x" * 41),
        "ingest": send("ingest", batch),
        "increment": send("increment", name="views"),
        "upsert": [send("upsert", name="signups") for _ in range(2)],
        "transfer": send("transfer", source=first, target=second, amount="0.125"),
        "overdraft": send("transfer", source=first, target=second, amount=5000),
        "balances": [send("account", key=key) for key in (first, second)],
        "enqueue": [send("enqueue", name=name) for name in "aab"],
        "claim": [send("claim") for _ in range(3)],
        "enqueue again": send("enqueue", name="a"),
        "ingest for the new account": send("ingest", [batch[0] | {"account_id": new}]),
        "close": [send("close_account", key=new) for _ in range(2)],
        "missing account": send("ingest", [batch[0], batch[1] | {"account_id": new}]),
        "pages": [send("page", at=at, after=1) for at in (START, batch[0]["at"])],
    }
    return found | {name: send("report", name=name) for name in REPORTS} | {"totals": target.run(_totals)}


def _drift(session: Session) -> list[str]:
    return list(map(str, compare_metadata(MigrationContext.configure(session.connection()), Base.metadata)))


def _totals(session: Session) -> dict[str, Any]:
    queries = {
        "events": select(func.count(Event.id)),
        "counted": select(func.sum(Counter.value)),
        "balance": select(func.sum(Account.balance)),
        "jobs": select(func.count(Job.id)),
        "claimed": select(func.count(Job.id)).where(Job.done),
    }
    return {name: session.scalar(query) for name, query in queries.items()}


def under_load(target: Target, n_rows: int, n_requests: int) -> tuple[int, list[str]]:
    """Send `n_requests` from each thread during ingestion; return the total, and the failures."""
    log: list[tuple[str, int, Any]] = []

    def send(route: str, body: object = None, **query: object) -> None:
        log.append((route, *target.request(route, body, **query)))

    def client(seed: int) -> None:
        random = Random(seed)
        for _ in range(n_requests):
            source, other = map(account_key, random.sample(range(4), 2))
            choices = {
                "account": {"key": source},
                "increment": {"name": "views"},
                "upsert": {"name": f"page {random.randrange(4)}"},
                "transfer": {"source": source, "target": other, "amount": Decimal("0.01")},
                "enqueue": {"name": f"job {random.randrange(8)}"},
                "claim": {},
                "page": {"at": START, "after": 0},
                "report": {"name": random.choice(list(REPORTS))},
            }
            route = random.choice(list(choices))
            send(route, **choices[route])

    before, random = target.run(_totals), Random(THREADS)
    with ThreadPoolExecutor(THREADS) as pool:
        clients = [pool.submit(client, seed) for seed in range(THREADS)]
        while not all(each.done() for each in clients):
            send("ingest", new_events(random, n_rows, BATCH))
    for each in clients:
        each.result()
    failures = [f"{route} returned {status}: {body}" for route, status, body in log if status != 200]
    done = Tally(route for route, status, body in log if status == 200 and body is not None)
    growth = {"events": BATCH * done["ingest"], "counted": done["increment"] + done["upsert"]}
    growth |= {"balance": 0, "jobs": done["enqueue"], "claimed": done["claim"]}
    for name, total in target.run(_totals).items():
        if total != before[name] + growth[name]:
            failures.append(f"the total {name} is {total}, not {before[name] + growth[name]}")
    return len(log), failures
