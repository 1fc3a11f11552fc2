"""A pandas reference implementation that checks the output of `spark_flights.py`.

It uses neither Spark nor crescando. Live updates are replayed up to the highest revision
in the extract, which identifies the extract's snapshot.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow.parquet as pq

KEY = ["time_hour", "carrier", "flight"]
DESTS = ("ATL", "ORD", "LAX", "BOS", "MCO", "CLT", "SFO", "FLL", "MIA", "DCA")
SHOWN = 5
"""Differences of one column that are reported in full."""


@dataclass(frozen=True, slots=True)
class Change:
    """A live update: adjust the announced delay of all flights to a destination in a month."""

    number: int
    dest: str
    month: int
    minutes: int


def changes(n_changes: int = 100_000, seed: int = 2013) -> list[Change]:
    """Return a reproducible sequence of updates, numbered from 1."""
    chance = random.Random(seed)
    return [
        Change(number, chance.choice(DESTS), chance.randint(1, 12), chance.randint(-5, 30))
        for number in range(1, n_changes + 1)
    ]


def flights(path: Path) -> pd.DataFrame:
    """Clean the raw flights and add derived columns."""
    raw = pd.read_csv(path, na_values="NA", keep_default_na=False, dtype={"tailnum": "string"})
    whole = ("dep_time", "dep_delay", "arr_time", "arr_delay", "air_time")
    made = raw.drop(columns="year").astype(dict.fromkeys(whole, "Int64"))
    made["time_hour"] = pd.to_datetime(made["time_hour"], utc=True)
    made["departs"] = made["time_hour"] + pd.to_timedelta(made["minute"], unit="min")
    made["route"] = made["origin"] + "-" + made["dest"]
    made["mph"] = made["distance"] * 60 / made["air_time"].astype("Float64")
    delay = made["dep_delay"].fillna(0)
    made["status"] = np.select(
        [made["dep_time"].isna(), delay >= 60, delay >= 15], ["cancelled", "very late", "late"], "on time"
    )
    made["told_delay"] = made["dep_delay"]
    made["revision"] = 0
    return made


def judged(made: pd.DataFrame, claims: Path) -> pd.DataFrame:
    """Join each claim with its flight."""
    raw = pd.read_csv(claims)
    raw["time_hour"] = pd.to_datetime(raw["time_hour"], utc=True)
    return raw.merge(made[[*KEY, "dest", "dep_delay", "arr_delay", "status"]], on=KEY, how="left")


def announce(made: pd.DataFrame, done: Sequence[Change]) -> None:
    """Apply updates in order, in place."""
    groups = made.groupby(["dest", "month"]).indices
    delay, revision = made["told_delay"].to_numpy(float, na_value=np.nan), made["revision"].to_numpy().copy()
    for change in done:
        rows = groups.get((change.dest, change.month), np.empty(0, np.int64))
        delay[rows] += change.minutes  # An unknown delay stays unknown.
        revision[rows] = change.number
    made["told_delay"], made["revision"] = pd.Series(delay, made.index).astype("Int64"), revision


def check(
    flights_csv: Path, claims_csv: Path, extracted: Path, enriched: Path, affected: Sequence[int]
) -> list[str]:
    """Compare the pipeline's output with the result that pandas computes from the raw files.

    Parameters
    ----------
    flights_csv, claims_csv : Path
    extracted, enriched : Path
        Directories of Parquet files.
    affected : sequence of int
        The row count that the store reported for each live update.

    Returns
    -------
    list of str
        The differences.
    """
    got = read(extracted)
    newest = int(got["revision"].max()) if len(got) else 0
    made = flights(flights_csv)
    sizes = made.groupby(["dest", "month"]).size().to_dict()
    told = []
    for change, said in zip(changes(len(affected)), affected, strict=True):
        met = sizes.get((change.dest, change.month), 0)
        if said != met:
            told.append(f"live update {change.number} reported {said:,} affected rows, expected {met:,}")
    told += [f"claims: {text}" for text in differences(judged(made, claims_csv), read(enriched), ["claim"])]
    announce(made, changes(newest))
    return told + [f"flights: {text}" for text in differences(made, got, KEY)]


def check_report(extracted: Path, reported: Path) -> list[str]:
    """Compare the summary of late flights with one of the extracted rows, which have the same snapshot."""
    rows = read(extracted)
    delays = rows[(rows["told_delay"] >= 15).fillna(False)].groupby("carrier")["told_delay"]
    expected = {carrier: (len(each), each.sum()) for carrier, each in delays}
    got = {row.carrier: (row.flights, row.minutes) for row in read(reported).itertuples()}
    return [] if got == expected else [f"report: {got}, expected {expected}"]


def read(folder: Path) -> pd.DataFrame:
    """Read Parquet with Arrow types, which keep NULL distinct from NaN."""
    return pq.read_table(folder).to_pandas(types_mapper=pd.ArrowDtype)


def differences(expected: pd.DataFrame, got: pd.DataFrame, key: Sequence[str]) -> list[str]:
    """Compare every value of two DataFrames exactly, ignoring row order.

    Parameters
    ----------
    expected, got : DataFrame
    key : sequence of str
        The columns that pair up rows; they need not be unique.
    """
    told = [f"column {name} is on one side only" for name in sorted({*expected} ^ {*got})]
    both = [name for name in expected if name in got]
    joined = _numbered(expected[both], key).merge(
        _numbered(got[both], key),
        on=[*key, _NTH],
        how="outer",
        suffixes=("", _GOT),
        indicator=True,
        validate="one_to_one",
    )
    for side, text in (("left_only", "is missing"), ("right_only", "is unexpected")):
        rows = joined[joined["_merge"] == side]
        told += [f"row {_shown(row, key)} {text}" for _, row in rows.head(SHOWN).iterrows()]
        told += [f"and {len(rows) - SHOWN:,} more rows, each of which {text}"] * (len(rows) > SHOWN)
    shared = joined[joined["_merge"] == "both"]
    for name in both:
        if name in key:
            continue
        ours, theirs = shared[name], shared[name + _GOT]
        differ = (ours.isna() != theirs.isna()) | (ours != theirs).fillna(False)
        rows = shared[differ]
        told += [
            f"{name} of row {_shown(row, key)} is {row[name + _GOT]!r}, expected {row[name]!r}"
            for _, row in rows.head(SHOWN).iterrows()
        ]
        told += [f"{name} differs in {len(rows) - SHOWN:,} more rows"] * (len(rows) > SHOWN)
    return told


_NTH, _GOT = "nth of its key", " as it came"


def _numbered(frame: pd.DataFrame, key: Sequence[str]) -> pd.DataFrame:
    """Normalise types and number the rows that share a key."""
    made = frame.apply(_comparable).sort_values([*key, *(name for name in frame if name not in key)])
    return made.assign(**{_NTH: made.groupby(list(key), dropna=False).cumcount()})


def _comparable(column: pd.Series) -> pd.Series:
    """Convert a column to a type common to both sides; timestamps become microseconds."""
    kind = pd.api.types
    if kind.is_datetime64_any_dtype(column.dtype):
        return column.astype("datetime64[us, UTC]").astype("int64").astype("Int64")
    if kind.is_bool_dtype(column.dtype):
        return column.astype("boolean")
    if kind.is_integer_dtype(column.dtype):
        return column.astype("Int64")
    if kind.is_float_dtype(column.dtype):
        return column.astype("Float64")
    return column.astype("string")


def _shown(row: pd.Series, key: Sequence[str]) -> str:
    return " ".join(str(row[name]) for name in key)
