"""Every kind of write, on every route that it can be offered, against a model of its rows.

The table ``t`` has the ids from 1 to n, and the source ``s`` has n ids of which half are among those. A *way*
makes the chooser offer a route: by thresholds that n rows exceed, or by what else it would be refused.
"""

from collections.abc import Callable
from contextlib import ExitStack, contextmanager, nullcontext
from functools import cache
from itertools import combinations, count, product
from random import Random
from typing import NamedTuple
from unittest.mock import Mock, patch

import pytest

import crescando
from crescando.client.bulk.load import Load
from crescando.client.transactions import write_paths
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.client.transactions.forks import writes as forked_writes
from crescando.client.transactions.merging.changes import TableChanges
from crescando.client.transactions.merging.errors import UnmergeableError
from crescando.client.transactions.merging.merge import LargeChange, Merge
from crescando.client.transactions.write_paths import Route
from crescando.engine import preparing
from crescando.query.writes import lookup_join
from tests.scale import full_only

pytestmark = pytest.mark.real_thresholds

N_ROWS, LOW = 24, 4
TIMEOUT_S = 120
NAMES = count()


class Write(NamedTuple):
    """A statement, or a call of the table API. `effect` maps the rows of t and s to the new rows of t.

    It `needs` a unique id, a primary key, or a child table. `staged` names the places in which it has that
    route beyond the thresholds: in a transaction (t), outside one (o), or there if it exceeds a request (r).
    """

    run: str | Callable
    effect: Callable
    staged: str
    needs: str = ""
    is_request: bool = False
    returned: Callable | None = None


def added(t, s):
    return t | {-x: y for x, y in s.items()}


def summed(t, s):
    return t | {x: t.get(x, 0) + y for x, y in s.items()}


def updated(t, s):
    return {x: y + s.get(x, 0) for x, y in t.items()}


def deleted(t, s):
    return {x: y for x, y in t.items() if x not in s}


def bumped(t, _):
    return {x: y + 1 for x, y in t.items()}


def moved(t, _):
    return {-x: y for x, y in t.items()}


def lower_half(t, s):
    first = min(s)
    return {x: y for x, y in t.items() if x < first}


def columns(rows):
    return {"id": list(rows), "v": list(rows.values())}


SELECT, FORMS = "INSERT INTO {t} SELECT id, w FROM {s}", "ON CONFLICT (id) DO"
MERGE = "MERGE INTO {t} t USING {s} s ON t.id = s.id WHEN"
UPSERTS = "MATCHED THEN UPDATE SET v = v + w WHEN NOT MATCHED THEN INSERT VALUES (s.id, w)"

WRITES = {
    "values": Write("INSERT INTO {t} VALUES {values}", added, "rt", is_request=True),
    "select": Write("INSERT INTO {t} SELECT -id, w FROM {s}", added, "rt", is_request=True),
    "insert-returning": Write(
        "INSERT INTO {t} SELECT -id, w FROM {s} RETURNING id, v",
        added,
        "ot",
        "",
        True,
        lambda _, s: added({}, s),
    ),
    "do-nothing": Write(f"{SELECT} ON CONFLICT DO NOTHING", lambda t, s: s | t, "rt", "unique"),
    "do-replace": Write(f"{SELECT} {FORMS} UPDATE SET v = excluded.v", lambda t, s: t | s, "rt", "unique"),
    "do-update": Write(f"{SELECT} {FORMS} UPDATE SET v = {{t}}.v + excluded.v", summed, "ot", "unique"),
    "do-update-where": Write(
        f"{SELECT} {FORMS} UPDATE SET v = excluded.v WHERE excluded.id % 2 = 0 RETURNING id, v",
        lambda t, s: t | {x: y for x, y in s.items() if x not in t or x % 2 == 0},
        "ot",
        "unique",
        returned=lambda t, s: {x: y for x, y in s.items() if x not in t or x % 2 == 0},
    ),
    "or-replace": Write(
        "INSERT OR REPLACE INTO {t} SELECT id, w FROM {s}", lambda t, s: t | s, "rt", "unique"
    ),
    "or-ignore": Write("INSERT OR IGNORE INTO {t} SELECT id, w FROM {s}", lambda t, s: s | t, "rt", "unique"),
    "update": Write("UPDATE {t} SET v = v + 1", bumped, "t", is_request=True),
    "update-returning": Write("UPDATE {t} SET v = v + 1 RETURNING id, v", bumped, "t", "", True, bumped),
    "update-from": Write("UPDATE {t} t SET v = v + w FROM {s} s WHERE s.id = t.id", updated, "ot"),
    "update-correlated": Write(
        "UPDATE {t} t SET v = v + coalesce((SELECT w FROM {s} s WHERE s.id = t.id), 0) RETURNING id, v",
        updated,
        "ot",
        returned=updated,
    ),
    "delete": Write("DELETE FROM {t} WHERE id >= {first}", lower_half, "t", is_request=True),
    "delete-returning": Write(
        "DELETE FROM {t} RETURNING id, v", lambda *_: {}, "t", "", True, lambda t, _: t
    ),
    "delete-using": Write("DELETE FROM {t} t USING {s} s WHERE s.id = t.id", deleted, "ot"),
    "delete-in": Write("DELETE FROM {t} WHERE id IN (SELECT id FROM {s})", deleted, "ot", is_request=True),
    "merge": Write(f"{MERGE} {UPSERTS}", summed, "ot"),
    "merge-returning": Write(
        f"{MERGE} {UPSERTS} WHEN NOT MATCHED BY SOURCE THEN DELETE RETURNING t.id, t.v",
        lambda t, s: {x: t.get(x, 0) + y for x, y in s.items()},
        "ot",
        returned=summed,
    ),
    "new-keys": Write("UPDATE {t} SET id = -id", moved, "ot", "unique"),
    "update-cascade": Write("UPDATE {t} SET id = -id", moved, "ot", "child"),
    "delete-cascade": Write("DELETE FROM {t} WHERE id >= {first}", lower_half, "ot", "child"),
    "api-insert": Write(lambda t, s: t.insert(columns(added({}, s))), added, "t", is_request=True),
    "api-upsert": Write(lambda t, s: t.upsert(columns(s)), lambda t, s: t | s, "t", "key"),
    "api-update": Write(lambda t, _: t.update(None, "v = v + 1"), bumped, "t", is_request=True),
    "api-delete": Write(lambda t, s: t.delete("id >= ?", [min(s)]), lower_half, "t", is_request=True),
}

SHAPES = {"key": "id INT PRIMARY KEY, v INT", "unique": "id INT UNIQUE, v INT", "keyless": "id INT, v INT"}
PLACES = "stored", "temporary", "new", "new-temporary"
LEVELS = "none", "default", "read committed", "repeatable read", "serializable"
WAYS = "small", "large", "beyond-request", "busy", "declined"


class Case(NamedTuple):
    write: str
    shape: str
    place: str
    level: str
    locks: bool
    way: str

    @property
    def is_possible(self):
        needs = WRITES[self.write].needs
        has_key = not needs or self.shape == "key" or (self.shape == "unique" and needs != "key")
        has_place = self.level != "none" or not self.place.startswith("new")
        has_place &= not (callable(WRITES[self.write].run) and self.place.endswith("temporary"))  # SQL only.
        return has_key and has_place and (self.way != "busy" or self.place == "stored")


CASES = [
    each
    for each in map(Case._make, product(WRITES, SHAPES, PLACES, LEVELS, (False, True), WAYS))
    if each.is_possible
]


def covering(cases, seed):
    """Return some cases in which each value of a field meets each value of every other."""
    chosen, covered = [], set()
    pairs = {x: set(combinations(enumerate(x), 2)) for x in Random(seed).sample(cases, len(cases))}
    for n_new in range(len(max(pairs.values(), key=len)), 0, -1):
        for case, own in pairs.items():
            if len(own - covered) >= n_new:
                covered |= own
                chosen.append(case)
    return chosen


@pytest.fixture(scope="module")
def store():
    with crescando.open(atomic_statements=True) as opened:
        yield opened


@contextmanager
def thresholds(way):
    """Make `N_ROWS` many."""
    names = ["OWN_ROWS", "LARGE_ROWS", "INSERTED_ROWS", "LISTED_ROWS", "LOOKUP_ROWS"]
    names += ["REQUEST_ROWS"] if way in ("beyond-request", "busy") else []
    names += ["BUSY_ROWS", "BUFFERED_ROWS"] if way == "beyond-request" else []
    with ExitStack() as stack:
        if way != "small":
            stack.enter_context(patch.multiple(write_paths, **dict.fromkeys(names, LOW)))
            stack.enter_context(patch.object(preparing, "LARGE_ROWS", LOW))
        yield


@contextmanager
def observed_routes():
    """Yield a set that receives the routes on which writes have succeeded, apart from requests."""
    routes = set()

    def watch(owner, name, route):
        function = getattr(owner, name)

        def watched(*arguments, **options):
            result = function(*arguments, **options)
            routes.add(route)
            return result

        return patch.object(owner, name, watched)

    with (
        watch(Merge, "commit", Route.STAGED),
        watch(Load, "commit", Route.STAGED),
        watch(lookup_join, "_commit", Route.STAGED),
        watch(forked_writes, "_in_storage", Route.STAGED),
        watch(TransactionDispatcher, "commit_steps", Route.BUFFERED),
    ):
        yield routes


def create(session, case, names, n_rows):
    kind = "TEMP TABLE" if case.place.endswith("temporary") else "TABLE"
    session.sql(f"CREATE {kind} {names['t']} ({SHAPES[case.shape]})")
    session.sql(f"INSERT INTO {names['t']} SELECT i, 10 * i FROM generate_series(1, {n_rows}) g (i)")
    if WRITES[case.write].needs == "child":
        actions = "ON DELETE CASCADE ON UPDATE CASCADE"
        session.sql(f"CREATE {kind} {names['c']} (id INT REFERENCES {names['t']} (id) {actions})")
        session.sql(f"INSERT INTO {names['c']} SELECT id FROM {names['t']}")


def run_case(store, case, n_rows=N_ROWS, lowered=thresholds):
    """Verify the rows of a case, and return the route that it took."""
    write, number = WRITES[case.write], next(NAMES)
    first = n_rows // 2 + 1
    old, source = {x: 10 * x for x in range(1, n_rows + 1)}, {x: x for x in range(first, first + n_rows)}
    names = {"t": f"t{number}", "c": f"c{number}", "s": f"s{n_rows}", "first": first}
    names["values"] = ", ".join(map(str, added({}, source).items()))
    if names["s"] not in store._dispatcher.catalog():
        store.sql(f"CREATE TABLE {names['s']} (id INT PRIMARY KEY, w INT)")
        store.table(names["s"]).insert({"id": list(source), "w": list(source.values())}).result()
    expected = sorted(write.effect(old, source).items())

    def verify(reader):
        assert reader.sql(f"SELECT * FROM {names['t']} ORDER BY id").rows() == expected, "wrong rows"
        if write.needs == "child":
            assert reader.sql(f"SELECT id FROM {names['c']} ORDER BY id").rows() == [x[:1] for x in expected]

    with ExitStack() as stack:
        session = stack.enter_context(store.session(f"writer {number}"))
        session.locking.is_default = case.locks
        if not case.place.startswith("new"):
            create(session, case, names, n_rows)
            if case.place == "stored":
                stack.callback(store.sql, f"DROP TABLE IF EXISTS {names['c']}, {names['t']}")
        if case.way == "busy":
            other = stack.enter_context(store.session("other")).begin(locks=True)
            stack.callback(other.rollback)
            with patch.object(write_paths, "LARGE_ROWS", -1):
                other.sql(f"UPDATE {names['t']} SET v = 0 WHERE id > 1000000")
            catalog = store._dispatcher.backend.catalog.refresh().result()
            assert write_paths.is_busy(catalog, catalog[names["t"]])
        level = None if case.level == "default" else case.level
        routes = stack.enter_context(observed_routes())
        with nullcontext(session) if case.level == "none" else session.begin(isolation=level) as writer:
            writer.sql(f"SELECT count(*) FROM {names['s']}")  # It takes the snapshot, if any.
            if case.place.startswith("new"):
                with lowered(case.way):  # Otherwise its rows would stay in the client.
                    create(writer, case, names, n_rows)
            routes.clear()
            refusal = patch.object(LargeChange, "require_support", side_effect=UnmergeableError)
            with lowered(case.way), refusal if case.way == "declined" else nullcontext():
                if callable(write.run):
                    result = write.run(writer.table(names["t"]), source).result(TIMEOUT_S)
                else:
                    result = writer.sql(write.run.format(**names), timeout_s=TIMEOUT_S)
            if write.returned:
                assert sorted(result.returned.rows()) == sorted(write.returned(old, source).items())
            verify(writer)
        verify(session)
        if case.place == "new":
            store.sql(f"DROP TABLE IF EXISTS {names['c']}, {names['t']}")
    return next((each for each in (Route.STAGED, Route.BUFFERED) if each in routes), Route.REQUEST)


def expected_routes(case):
    """Return the routes that a case may take. A write that needs lookups can be a guarded request."""
    write, is_alone = WRITES[case.write], case.level == "none"
    is_large = case.way in ("large", "beyond-request")
    if is_large and case.place.endswith("temporary") and case.level not in ("none", "read committed"):
        return {Route.BUFFERED, Route.STAGED}  # A merge would advance the snapshot, but a load does not.
    if case.way == "declined" and case.place.startswith("new"):
        return {Route.BUFFERED, Route.STAGED}  # A load into its own table needs no fork.
    places = "t" if not is_alone else "o" if case.way == "large" else "or"
    if is_large and not set(places).isdisjoint(write.staged):
        return {Route.STAGED}
    if not is_alone:
        return {Route.BUFFERED}
    if is_large and "r" in write.staged:  # Unless it is a plain insert, it has the threshold of a merge.
        return {Route.REQUEST, Route.STAGED}
    return {Route.REQUEST} if write.is_request and case.way == "small" else {Route.REQUEST, Route.BUFFERED}


def verify_cases(store, cases, **options):
    for case in cases:
        try:
            assert run_case(store, case, **options) in expected_routes(case)
        except Exception as error:
            error.add_note(str(case))
            raise


@cache
def sample(seed):
    return covering(CASES, seed)


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=full_only)])
@pytest.mark.parametrize("write", WRITES)
def test_a_write_has_the_same_rows_on_every_route(store, write, seed):
    cases = [each for each in sample(seed) if each.write == write]
    assert {each.way for each in cases} == set(WAYS)
    verify_cases(store, cases)


@full_only
@pytest.mark.parametrize("write", WRITES)
def test_with_the_real_thresholds(store, write):
    cases = [each for each in sample(0) if each.write == write and each.way == "large"][:1]
    verify_cases(store, cases, n_rows=write_paths.REQUEST_ROWS + 2, lowered=lambda _: nullcontext())


def test_a_route_that_the_statement_lacks_is_found(store):
    """A MERGE is offered only staging, which storage declines."""
    case = Case("merge", "key", "new-temporary", "repeatable read", True, "declined")
    verify_cases(store, [case])

    def only_staged(_facts, attempt):
        return attempt(write_paths.Choice(Route.STAGED, is_last=True))

    with (
        patch(
            "crescando.query.writes.merge_into.write_paths", Mock(wraps=write_paths, run_routes=only_staged)
        ),
        pytest.raises(UnmergeableError),
    ):
        verify_cases(store, [case])


def test_a_route_that_loses_rows_is_found(store):
    case = Case("delete-using", "key", "stored", "read committed", True, "large")
    with patch.object(TableChanges, "delete"), pytest.raises(AssertionError, match="wrong rows"):
        verify_cases(store, [case])


def test_a_route_that_is_never_taken_is_found(store):
    case = Case("update", "key", "stored", "read committed", True, "large")
    with (
        patch.object(write_paths, "_rows_max", return_value=N_ROWS),
        pytest.raises(AssertionError, match="BUFFERED"),
    ):
        verify_cases(store, [case])
