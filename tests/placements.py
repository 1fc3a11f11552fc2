"""Runs tests under another placement of their tables, which may change costs but never results.

``python -m pytest -p tests.placements --placement=reference`` makes each table a reference table, and
``--placement=tenant`` partitions it by a column outside its primary key. A table that chooses a placement of
its own keeps it. An embedded store gets three storage processes, unless the test specifies a cluster.

Tests that assert a placement or its cost are marked ``own_placement(reason)``, and are skipped; with
``under="tenant"``, only under that placement.
"""

from collections import Counter
from functools import wraps

import pytest
from msgspec.structs import replace

import crescando
from crescando.client.alteration.definitions import prepared_schema
from crescando.schema import DataType, HashPartition, ReferencePartition

COUNTS = Counter()

_CLUSTER_OPTIONS = {"spec", "storages", "replication", "labels", "placement", "routing"}


def as_reference(schema):
    return replace(schema, partition=ReferencePartition())


def by_tenant(schema):
    """Floats and decimals are avoided: a partition key has no NaN, and one spelling of each number."""
    for column in reversed(schema.columns) if schema.primary_key else ():
        is_plain = column.type.is_integer or column.type in (DataType.STRING, DataType.DATE, DataType.BOOL)
        if is_plain and column.name not in schema.primary_key:
            return replace(schema, partition_key=column.name).keyed_by(schema.primary_key)
    return schema


PLACEMENTS = {"reference": as_reference, "tenant": by_tenant}


def has_default_placement(schema):
    return schema.partition == HashPartition() and schema.partition_key in ("", *schema.primary_key)


def pytest_addoption(parser):
    parser.addoption(
        "--placement", choices=list(PLACEMENTS), default="tenant", help="the placement of new tables"
    )


def pytest_configure(config):
    place, open_store = PLACEMENTS[config.getoption("placement")], crescando.open

    def placed_schema(schema):
        schema = prepared_schema(schema)
        placed = place(schema) if has_default_placement(schema) and not schema.view else schema
        COUNTS.update(tables=1, placed=int(placed != schema))
        return placed

    @wraps(open_store)
    def open_partitioned(*arguments, **options):
        if _CLUSTER_OPTIONS.isdisjoint(options):
            options["storages"] = 3
        return open_store(*arguments, **options)

    patches = pytest.MonkeyPatch()
    config.add_cleanup(patches.undo)
    patches.setattr("crescando.query.ddl.create.prepared_schema", placed_schema)
    patches.setattr("crescando.client.alteration.definitions.prepared_schema", placed_schema)
    patches.setattr(crescando, "open", open_partitioned)


def pytest_runtest_setup(item):
    marker, placement = item.get_closest_marker("own_placement"), item.config.getoption("placement")
    if marker and marker.kwargs.get("under", placement) == placement:
        pytest.skip(*marker.args)


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node):
    COUNTS.update(getattr(node, "workeroutput", {}).get("placements", {}))


def pytest_sessionfinish(session):
    if hasattr(session.config, "workeroutput"):
        session.config.workeroutput["placements"] = dict(COUNTS)
    elif session.exitstatus == pytest.ExitCode.OK and not COUNTS["placed"]:
        session.exitstatus = pytest.ExitCode.TESTS_FAILED  # The run has tested no placement.


def pytest_terminal_summary(terminalreporter, config):
    name = config.getoption("placement")
    terminalreporter.write_line(
        f"{COUNTS['placed']:,} of {COUNTS['tables']:,} tables were given the placement {name}"
    )
