"""The generators that compare the server with PostgreSQL, run through ``store.sql``."""

import re
from contextlib import nullcontext

import postgres_ddl_differential as ddl
import postgres_everyday
import psycopg
import pytest
import test_postgres_large_transactions as large_transactions
import test_postgres_lookup_joins as lookup_joins
import test_postgres_merge_statement as merge_statement
import test_postgres_merges as merges
import test_postgres_reporting_forms as reporting_forms
import test_postgres_time_bounds as time_bounds
import test_postgres_unreachable as unreachable
import test_postgres_writing_with as writing_with
from postgres_embedded import EmbeddedConnection
from psycopg.adapt import Loader
from psycopg.types import TypeInfo
from psycopg.types.string import TextLoader

import crescando
from crescando.schema import DataType
from tests.branches import all_large
from tests.query.composed.comparison import canonical_rows
from tests.scale import quick_cases, scaled

pytestmark = pytest.mark.real_thresholds

SEEDS = range(1_000, 1_000 + scaled(1, 20))
"""They differ from the server's."""

WRITTEN_ORDER = re.compile(
    r"ALTER TABLE .* ADD .*\ncrescando: ok\npostgresql: (column|constraint) .* does not exist"
)
"""Only an embedded session lets an action change what an earlier one of its statement adds."""


@pytest.fixture
def store():
    with crescando.open(atomic_statements=True, timeout_s=120) as opened:
        yield opened


@pytest.fixture
def both(store, source):
    with source.connect() as theirs:
        theirs.prepare_threshold = None
        yield EmbeddedConnection(store), theirs


@quick_cases("small")
@pytest.mark.parametrize("path", merges.PATHS)
def test_joined_writes_upserts_and_cascades(both, path):
    with merges.PATHS[path]():
        for seed in SEEDS:
            merges.play(seed, *both)


@pytest.mark.parametrize("in_transactions", [False, True])
def test_merge_statements(both, in_transactions):
    for seed in SEEDS:
        merge_statement.play(seed, *both, in_transactions=in_transactions)


def test_large_transactions(both):
    large_transactions.play_all(SEEDS, *both)


def test_writes_that_look_rows_up(both):
    with all_large():
        lookup_joins.play(SEEDS, *both)


def test_writes_in_with(both):
    writing_with.play("embedded", "small", *both)


def test_definitions(store, both):
    ours, theirs = both
    report = ddl.compare(theirs, store, [ours], range(scaled(3, 60)))
    found = [each for each in report.differences if not WRITTEN_ORDER.search(each)]
    assert not found, "\n".join(found)


def test_bounds_around_clock_changes(both):
    for zone in list(time_bounds.CHANGES)[: scaled(1, None)]:
        time_bounds.test_bounds_around_clock_changes_select_the_rows_of_postgres(*both, zone)


def outcome(connection, statement, parameters=()):
    """Like `postgres_everyday.outcome`, but with Python's values instead of their text form."""
    is_query = statement.startswith(("SELECT", "WITH"))
    try:
        with nullcontext() if is_query else connection.transaction(force_rollback=True):
            cursor = connection.execute(statement, parameters or None)
            if statement.startswith("CREATE VIEW"):
                cursor = connection.execute(f"TABLE {statement.split()[2]}")
            names = [each.name for each in cursor.description or ()]
            return names, canonical_rows(cursor.fetchall() if names else (), is_sorted=is_query)
    except psycopg.Error as error:
        return error


class StoredTypeLoader(Loader):
    """psycopg cannot load 24:00, and counts 365 days for a year where the store counts 360."""

    def load(self, data):
        descriptor = DataType(self.connection.adapters.types[self.oid].name).descriptor
        return descriptor.to_python(descriptor.parse(bytes(data).decode()))


@pytest.fixture
def by_value(both, monkeypatch):
    """`both`, for the generators that otherwise compare the text of the wire protocol."""
    for module in (postgres_everyday, reporting_forms, unreachable):
        monkeypatch.setattr(module, "outcome", outcome)
    theirs = both[1]
    theirs.cursor_factory = psycopg.RawCursor
    for name in ("json", "jsonb", "uuid", "inet", "cidr"):
        theirs.adapters.register_loader(name, TextLoader)
    for name in ("time", "interval"):
        theirs.adapters.register_loader(name, StoredTypeLoader)
    return both


@pytest.mark.parametrize("name", postgres_everyday.FAMILIES)
def test_types_and_functions(by_value, name):
    family, theirs = postgres_everyday.Family(name), by_value[1]
    for each in by_value:
        family.create(each)
    for (enum,) in theirs.execute("SELECT oid::regtype::text FROM pg_type WHERE typtype = 'e'").fetchall():
        TypeInfo.fetch(theirs, enum).register(theirs)  # Its arrays then become lists.
    family.forms = [each for each in family.forms if "pg_typeof" not in each]  # It can need the server.
    seeds = range(0, len(family.forms), scaled(9, 1))
    assert not (found := list(family.differences(*by_value, seeds))), "\n".join(found[:20])


def test_reporting_forms(by_value):
    reporting_forms.set_up(*by_value)
    for number in range(0, len(reporting_forms.FORMS), scaled(9, 1)):
        reporting_forms.test_a_form_has_the_same_outcomes(by_value, number)


def test_unreachable_branches(by_value):
    for each in by_value:
        each.execute(unreachable.SCHEMA)
    unreachable.test_generated_branches_agree_with_postgres(by_value)
    unreachable.test_generated_switches_agree_with_postgres(by_value)
