"""Only a repeat of a named job is skipped, and each skip is logged. Any other write is refused."""

import pickle
from datetime import UTC, date, datetime
from decimal import Decimal

import msgspec
import pyarrow as pa
import pytest

import crescando
from crescando.catalog import jobs
from crescando.client.bulk.repeats import digest_rows
from crescando.client.data.intake import convert_rows
from crescando.errors import JobConflictError, StatementError
from crescando.types import AT_COMMIT

NOON, LATER = (datetime(2026, 1, 1, hour, tzinfo=UTC) for hour in (12, 13))
ROWS = [(1, "a", NOON), (2, None, NOON), (3, "c", NOON)]


@pytest.fixture(scope="module")
def opened():
    with crescando.open() as store:
        yield store


@pytest.fixture(params=["", "UNIQUE"], ids=["plain", "validated"])
def store(opened, request):
    opened.sql(f"CREATE TABLE t (id BIGINT PRIMARY KEY, note TEXT {request.param}, seen TIMESTAMPTZ)")
    yield opened
    opened.drop_table("t")


def stage(store, load, parts):
    receipts = []
    for number, rows in enumerate(parts):
        with store.stage(crescando.LoadTicket.decode(load.ticket.encode()), number, 0) as part:
            part.write(rows)
            receipts.append(crescando.PartReceipt.decode(part.finish().encode()))
    return receipts


def run(store, *parts, job="nightly", epoch=2, is_deferred=False, may_differ="nothing", **options):
    with store.begin_load("t", job=job, epoch=AT_COMMIT if is_deferred else epoch, **options) as load:
        receipts = stage(store, load, parts)
        ending = store.resume_load(load.ticket, job=job, epoch=epoch) if is_deferred else load
        return ending.commit(receipts, may_differ=may_differ)


def stored(store):
    return store.sql("SELECT * FROM t ORDER BY id").rows()


@pytest.mark.parametrize("is_deferred", [False, True])
def test_a_repeat_is_skipped_and_logged_however_it_is_split(store, caplog, is_deferred):
    assert run(store, ROWS).inserted == 3
    assert "skipped" not in caplog.text
    arrow = pa.table({"note": pa.array(["c", "a"]).dictionary_encode(), "id": [3, 1], "seen": [NOON] * 2})
    for n in (1, 2):
        assert run(store, [{"id": 2, "seen": NOON}], arrow, is_deferred=is_deferred).is_repeat
        assert caplog.text.count("table 't' is skipped, because epoch 2 of job 'nightly'") == n
    assert store.begin_load("t", job="nightly", epoch=2).commit([]).is_repeat
    assert caplog.text.count("is skipped") == 3
    assert stored(store) == ROWS


@pytest.mark.parametrize("is_deferred", [False, True])
@pytest.mark.parametrize("job", ["nightly", "~once"])
def test_another_write_is_refused(store, job, is_deferred):
    run(store, ROWS, job=job, write="upsert")
    for difference, rows, options in [
        ("mode", {"id": [1]}, {"write": "delete"}),
        ("mode", ROWS, {"write": "overwrite", "may_differ": "rows"}),
        ("mode", ROWS, {"ignore_nulls": True}),
        ("columns", {"id": [1], "note": ["z"]}, {"columns": ["id", "note"], "may_differ": "rows"}),
        ("rows", [(7, "z", NOON)], {}),
        ("rows", ROWS[:2], {}),
        ("rows", ROWS * 3, {}),
        ("rows", [(1, "c", NOON), ROWS[1], (3, "a", NOON)], {"may_differ": "timestamps"}),
        ("rows", [ROWS[0], (2, "", NOON), ROWS[2]], {}),
        ("timestamps", [(1, "a", LATER), *ROWS[1:]], {}),
        ("epoch", [(7, "z", NOON)], {"epoch": 1, "may_differ": "rows"}),
        ("epoch", [(7, "z", NOON)], {"epoch": None}),
    ]:
        with pytest.raises(JobConflictError, match=f"table 't'.*job '{job}'.*its own job name") as caught:
            run(store, rows, job=job, is_deferred=is_deferred, **{"write": "upsert", **options})
        assert pickle.loads(pickle.dumps(caught.value)).difference == difference
    assert stored(store) == ROWS
    assert not store.cluster.config().loads.open


def test_a_rerun_can_declare_what_may_differ(store, caplog):
    run(store, ROWS)
    restamped = [(*row[:2], LATER) for row in ROWS]
    assert run(store, restamped, may_differ="timestamps").is_repeat
    assert run(store, restamped, may_differ="rows").is_repeat
    assert run(store, ROWS[:1], may_differ="rows").is_repeat
    assert "has other rows" in caplog.text
    with pytest.raises(StatementError, match="may_differ must be one of"):
        run(store, ROWS, may_differ=True)
    assert stored(store) == ROWS


def run_varying(store, rows, varying, may_differ="nothing"):
    with store.begin_load("t", job="nightly", epoch=2) as load:
        ending = store.resume_load(msgspec.structs.replace(load.ticket, varying=varying))
        return ending.commit(stage(store, ending, [rows[:1], rows[1:]]), may_differ=may_differ)


def test_only_the_varying_columns_may_differ(store):
    run_varying(store, ROWS, ("note",))
    renamed = [(key, f"new {key}", seen) for key, _, seen in ROWS]
    restamped = [(key, note, LATER) for key, note, _ in renamed]
    assert run_varying(store, renamed, ("note",)).is_repeat
    assert run_varying(store, restamped, ("note",), "timestamps").is_repeat
    for rows, varying in [(restamped, ("note",)), (renamed[:2], ("note",)), (renamed, ())]:
        with pytest.raises(JobConflictError):
            run_varying(store, rows, varying)
    assert stored(store) == ROWS


def test_a_record_of_all_columns_proves_a_rerun_with_varying_ones(store):
    """Release 0.7.0 recorded every job in this way."""
    run(store, ROWS)
    restamped = [(*row[:2], LATER) for row in ROWS]
    assert run_varying(store, ROWS, ("note",)).is_repeat
    assert run_varying(store, restamped, ("seen",)).is_repeat
    for rows, varying in [(restamped, ("note",)), (restamped[:2], ("seen",))]:
        with pytest.raises(JobConflictError):
            run_varying(store, rows, varying)


def test_a_rerun_continues_after_a_delete_that_finds_nothing_left(store):
    store.table("t").insert(ROWS).result()
    for is_repeat in (False, True):
        keys = store.sql("SELECT id FROM t")
        assert run(store, keys, job="nightly delete", write="delete").is_repeat == is_repeat


def test_a_load_that_another_write_has_superseded_is_refused(store):
    first = store.begin_load("t", job="nightly", epoch=2)
    receipts = stage(store, first, [[(7, "z", NOON)]])
    run(store, ROWS)
    for _ in range(2):
        with pytest.raises(JobConflictError):
            first.commit(receipts)


def test_earlier_epochs_are_compared_while_they_are_retained(store, monkeypatch):
    monkeypatch.setattr(jobs, "EPOCHS_MAX", 3)
    for is_repeat in (False, True):
        for epoch in (0, 1, 2, 4):
            may_differ = "rows" if epoch == 1 else "nothing"
            assert run(store, {"id": [epoch]}, epoch=epoch, may_differ=may_differ).is_repeat == is_repeat
    assert [each.epoch for each in store.cluster.config().loads.writes] == [0, 2, 4]
    for epoch in (0, 2, 3, 4):
        with pytest.raises(JobConflictError):
            run(store, {"id": [9]}, epoch=epoch)
    with pytest.raises(JobConflictError, match=r"no record.*may_differ to 'rows'"):
        run(store, {"id": [9]}, epoch=1)
    assert store.begin_load("t", job="nightly", epoch=1).commit([]).is_repeat
    monkeypatch.setattr(jobs, "EARLIER_EPOCHS_MAX", 1)
    run(store, {"id": [9]}, job="other", epoch=7)
    assert [each.epoch for each in store.cluster.config().loads.writes] == [2, 4, 7]


def test_fingerprints_omit_defaults_and_survive_alterations_and_restarts(tmp_path):
    with crescando.open(tmp_path) as store:
        store.sql("CREATE TABLE t (id serial PRIMARY KEY, n int, seen timestamptz DEFAULT now())")
        run(store, {"n": [1, 2]})
        store.sql("ALTER TABLE t ADD note text")
        store.sql("ALTER TABLE t ALTER id TYPE bigint")
    for _ in range(2):
        with crescando.open(tmp_path) as store:
            assert run(store, {"n": [2, 1]}).is_repeat
            with pytest.raises(JobConflictError):
                run(store, {"n": [3]})
            assert store.table("t").count() == 2


def test_the_stored_digest_does_not_change(opened):
    row = {"i": 1, "f": 0.5, "s": "é", "b": True, "d": date(2026, 1, 1), "t": NOON, "n": Decimal("1.5")}
    schema = opened.create_table("types", like=[row], primary_key="i").schema
    assert digest_rows(schema, convert_rows(schema, [row, {"i": 2}])) == (
        4880762389083523835,
        4030236785153652343,
    )
