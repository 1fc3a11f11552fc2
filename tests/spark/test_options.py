"""Options: what is wrong, unknown or missing is told in one line, before anything happens."""

from pathlib import Path

import pytest

from crescando.errors import SpecError
from crescando.spark.connections import ConnectionInfo
from crescando.spark.options import (
    LOAD_LEASE_S,
    ReadOptions,
    StreamOptions,
    WriteOptions,
    read_options,
    stream_options,
    write_options,
)

NEEDED = {"url": "crescando://127.0.0.1:1", "tls": "/certs", "table": "flights"}
PLACE = ConnectionInfo("crescando://127.0.0.1:1", "/certs", "app")


@pytest.fixture(autouse=True)
def no_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("CRESCANDO_URL", raising=False)
    monkeypatch.delenv("CRESCANDO_TLS", raising=False)


def test_a_read_is_told_what_it_needs() -> None:
    assert read_options(NEEDED) == ReadOptions(PLACE, "flights")
    told = read_options(
        {
            **NEEDED,
            "Columns": "id, origin",
            "WHERE": "id > 5",
            "lease_s": "30",
            "timeout_s": "2.5",
            "client": "etl",
        }
    )
    assert told == ReadOptions(
        ConnectionInfo(PLACE.url, PLACE.tls, "etl"), "flights", "id > 5", ("id", "origin"), 30.0, 2.5
    )


def test_a_write_is_told_what_it_needs() -> None:
    assert write_options(NEEDED) == WriteOptions(PLACE, "flights", lease_s=LOAD_LEASE_S)
    assert write_options({**NEEDED, "write": "Upsert", "job": "nightly"}).write == "upsert"
    assert write_options({**NEEDED, "rule": "keep"}).rule == "keep"
    assert write_options({**NEEDED, "confirm_overwrite": "flights"}, overwrites=True).write == "overwrite"
    # A stream's own settings come along; and a path is one for all processes.
    assert write_options({**NEEDED, "tls": "certs"}).target.tls == str(Path("certs").absolute())
    assert write_options({**NEEDED, "checkpointLocation": "/tmp/x", "queryName": "q"})


def test_the_driver_may_say_where_the_cluster_is(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CRESCANDO_URL", "crescando://elsewhere:2")
    monkeypatch.setenv("CRESCANDO_TLS", "/certs")
    assert read_options({"table": "flights"}).target == ConnectionInfo(
        "crescando://elsewhere:2", "/certs", "app"
    )
    assert read_options(NEEDED).target == PLACE


@pytest.mark.parametrize(
    ("extra", "text"),
    [
        ({"wher": "id > 5"}, "unknown option 'wher'; did you mean 'where'"),
        ({"frobnicate": "1"}, "unknown option 'frobnicate'; valid options are client, columns"),
        ({"write": "insert"}, "option 'write' does not apply to a read"),
        ({"lease_s": "soon"}, "option lease_s must be a positive number of seconds, not 'soon'"),
        ({"timeout_s": "-1"}, "option timeout_s must be a positive number of seconds"),
        ({"timeout_s": "inf"}, "option timeout_s must be a positive number of seconds"),
        ({"columns": "a,,b"}, "list of column names"),
        ({"columns": "a,a"}, "lists column 'a' twice"),
        ({"where": " "}, "option where must be a non-empty string"),
        ({"path": "flights"}, "paths are not supported: set the option table='flights'"),
    ],
)
def test_a_read_that_is_told_nonsense_says_so(extra: dict[str, str], text: str) -> None:
    with pytest.raises(SpecError, match=text) as told:
        read_options({**NEEDED, **extra})
    assert "\n" not in str(told.value)


@pytest.mark.parametrize("missing", ["url", "tls", "table"])
def test_what_is_missing_is_named(missing: str) -> None:
    with pytest.raises(SpecError, match=f"a read needs the option {missing}"):
        read_options({name: value for name, value in NEEDED.items() if name != missing})


@pytest.mark.parametrize(
    ("extra", "overwrites", "text"),
    [
        ({"write": "insrt"}, False, "did you mean 'insert'"),
        ({"where": "id > 5"}, False, "option 'where' does not apply to a write"),
        ({"create_table": "yes"}, False, "must be one of true, false"),
        ({"create_table": "true"}, False, "needs the option primary_key or partition_key"),
        ({"primary_key": "id"}, False, "set create_table=true"),
        ({"create_table": "true", "primary_key": "id", "write": "delete"}, False, "adds no rows"),
        ({"rule": "skip"}, False, "option rule must be one of fail, keep, replace"),
        ({"write": "upsert", "rule": "keep"}, False, "option rule applies only to write='insert'"),
        ({}, True, "confirm it with the option confirm_overwrite='flights'"),
        ({"confirm_overwrite": "yes"}, True, "got 'yes'"),
        ({"write": "overwrite"}, False, "confirm it with the option"),
        ({"confirm_overwrite": "flights"}, False, "only to an overwrite, not to write='insert'"),
        ({"write": "upsert", "confirm_overwrite": "flights"}, True, "use mode append"),
    ],
)
def test_a_write_that_is_told_nonsense_says_so(extra: dict[str, str], overwrites: bool, text: str) -> None:
    with pytest.raises(SpecError, match=text) as told:
        write_options({**NEEDED, **extra}, overwrites=overwrites)
    assert "\n" not in str(told.value)


def test_column_names_may_be_quoted():
    options = read_options({**NEEDED, "columns": "dep time , `a,b` ,` c``d`"})
    assert options.columns == ("dep time", "a,b", " c`d")


def test_stream_options_are_parsed() -> None:
    given = {**NEEDED, "Changes": "True", "where": "id > 5", "keep": "ALL", "retain_s": "60"}
    assert stream_options(given) == StreamOptions(PLACE, "flights", "id > 5", keep="all", retain_s=60.0)


@pytest.mark.parametrize(
    ("extra", "message"),
    [
        ({"changes": None}, "table 'flights' needs the option changes=true"),
        ({"keep": "last"}, "did you mean 'latest'"),
        ({"retain_s": "0.5"}, "retain_s must be between 1 and 604800 seconds, not 0.5"),
        ({"lease_s": "5"}, "option 'lease_s' does not apply to a streaming read"),
        ({"retain": "5"}, "did you mean 'retain_s'"),
    ],
)
def test_invalid_stream_options_are_rejected(extra: dict[str, str | None], message: str) -> None:
    with pytest.raises(SpecError, match=message):
        stream_options({**NEEDED, "changes": "true", **extra})
