"""Bounds on converted times become ranges of their columns, which select the rows that PostgreSQL selects."""

import random
from datetime import UTC, datetime

import numpy as np
import psycopg
import pytest
from test_postgres_dialect import ours, referee  # noqa: F401
from test_postgres_time import in_zone

from crescando.engine.scan.programs.reuse import refresh
from tests.compute.compiled import using
from tests.scale import scaled

CHANGES = {
    "Europe/Berlin": ("2024-03-31 01:00Z", "2024-10-27 01:00Z", "1970-01-01 00:00Z"),
    "America/Sao_Paulo": ("2017-10-15 03:00Z", "2018-02-18 02:00Z"),  # At midnight.
    "Australia/Lord_Howe": ("2024-04-06 15:00Z", "2024-10-05 15:30Z"),  # By half an hour.
    "Pacific/Apia": ("2011-12-30 10:00Z",),  # By a day.
}

RANGES = [
    "wall {op} {time}",
    "{time} {op} wall",
    "wall AT TIME ZONE 'UTC' AT TIME ZONE 'Europe/London' {op} {time}",
    "to_timestamp(seconds) {op} {time}",
    "to_timestamp(seconds)::timestamp {op} {time}",
    "to_timestamp(millis / 1000) {op} {time}",
    "to_timestamp(millis / 1000.0) {op} {time}",
    "to_timestamp(millis::float8 * 0.001 - 900) {op} {time}",
    "timestamp 'epoch' + millis * interval '1 millisecond' {op} {time}",
    "extract(epoch FROM wall) {op} {epoch}",
    "date_part('epoch', wall) {op} {epoch}",
    "extract(epoch FROM wall)::bigint {op} {epoch}::bigint",
    "millis {op} extract(epoch FROM {time}) * 1000",
]

OTHERS = [
    "day {op} {time}",
    "date_trunc('hour', wall) {op} {time}",
    "to_timestamp(seconds)::date {op} {time}",
    "to_timestamp(exact) {op} {time}",
    "to_timestamp(millis * 3 / 3000.0) {op} {time}",
    "to_timestamp(millis / -1000 * -1) {op} {time}",
    "to_timestamp(seconds * {factor}) {op} {time}",
    "to_timestamp(900 - seconds) {op} {time}",
    "floor(extract(epoch FROM wall)) {op} {epoch}",
    "extract(epoch FROM wall) * 1000 {op} {epoch} * 1000",
    "extract(epoch FROM wall) / {epoch}::float8 {op} 1",
]


def condition(form, op, seconds, factor=1):
    time = f"timestamptz '{datetime.fromtimestamp(seconds, UTC)}'"
    return form.format(op=op, time=time, epoch=f"({seconds or 1:.6f})", factor=factor)


@pytest.mark.parametrize("zone", CHANGES)
def test_bounds_around_clock_changes_select_the_rows_of_postgres(ours, referee, zone):  # noqa: F811
    draw, both = random.Random(zone), (ours, referee)
    changes = [int(datetime.fromisoformat(each).timestamp()) for each in CHANGES[zone]]
    with in_zone(zone, *both):
        for db in both:
            db.execute("DROP TABLE IF EXISTS moments")
            db.execute(f"""CREATE TABLE moments AS
                SELECT millis, (millis / 1000)::int AS seconds, (millis / 1000.0)::numeric(14, 3) AS exact,
                    wall, wall::date AS day
                FROM (SELECT millis, timestamp 'epoch' + millis * interval '1 millisecond' AS wall
                    FROM (SELECT (change + 900 * quarter)::bigint * 1000 + jitter AS millis
                        FROM unnest(ARRAY{changes}) change, generate_series(-160, 160) quarter,
                            unnest(ARRAY[-1, 0, 500, NULL]) jitter) a) b""")
        for form in (8 * RANGES[:1] + RANGES + OTHERS) * scaled(2, 40):
            quarter = draw.choice([*range(-9, 10), -97, -96, 96, 97])
            seconds = draw.choice(changes) + 900 * quarter + draw.choice([0, 0, 0, -1e-6, 1e-6, 0.5])
            op, factor = draw.choice(["<", "<=", "=", ">=", ">"]), draw.choice([1, 0, -1, "NULL"])
            where = f"{draw.choice(['', 'NOT'])} ({condition(form, op, seconds, factor)})"
            query = f"SELECT count(*), sum(millis) FROM moments WHERE {where}"
            assert ours.execute(query).fetchall() == referee.execute(query).fetchall(), query


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO epochs VALUES (1, 1e18)",
        "SELECT to_timestamp(seconds) < '2000-01-01Z' FROM epochs",
        "SELECT count(*) FROM epochs WHERE '2000-01-01Z' < to_timestamp(seconds)",
        "DELETE FROM epochs WHERE to_timestamp(seconds) > '2000-01-01Z'",
        "DELETE FROM epochs WHERE NOT to_timestamp(seconds) < '2000-01-01Z'",
    ],
)
def test_an_epoch_that_is_no_time_passes_no_condition(ours, referee, statement):  # noqa: F811
    for db in referee, ours:
        db.execute("DROP TABLE IF EXISTS epochs")
        db.execute("CREATE TABLE epochs (seconds int8, due int8 CHECK (to_timestamp(due) > '2000-01-01Z'))")
        db.execute("INSERT INTO epochs VALUES (1e18)")
        with pytest.raises(psycopg.DataError):
            db.execute(statement)


def test_moving_bounds_on_converted_times_reuse_results(fresh_server, monkeypatch):
    monkeypatch.setattr(refresh, "WORK_MIN", 0)
    seconds = 1_735_689_600 + 60 * np.arange(160_000)
    with using("numba"), psycopg.connect(fresh_server.conninfo, autocommit=True) as db:
        db.execute("SET TIME ZONE 'Europe/Berlin'")
        db.execute("CREATE TABLE readings (seconds bigint, millis bigint, wall timestamp)")
        fresh_server.store.table("readings").insert(
            {"seconds": seconds, "millis": 1000 * seconds, "wall": seconds.astype("datetime64[s]")}
        )
        for form in RANGES:
            for n in range(4):
                where = condition(form, "<" if form.startswith("{time}") else ">", seconds[3_000 + n].item())
                query = f"EXPLAIN ANALYZE SELECT seconds % 7, count(*) FROM readings WHERE {where} GROUP BY 1"
                (line,) = (x for (x,) in db.execute(query) if x.startswith("Rows: "))
            _, n_reused, _, n_scanned, _ = line.replace(",", "").split()
            assert int(n_reused) > 0.8 * len(seconds), form
            assert int(n_scanned) < 0.2 * len(seconds), form
