"""At the previous release's level, today's code does with each log entry exactly what that release does."""

import pickle
import re

import pytest

from tests.releases.compatibility import FROZEN
from tests.releases.log_contents import WRITES, contents_of, digest_reports, operator_results
from tests.releases.record_cluster import record_nodes
from tests.releases.recorded import Log
from tests.releases.replay import first_difference, plain, replay
from tests.releases.workers import PREVIOUS, planted, run_module
from tests.scale import scaled

pytestmark = pytest.mark.slow

LOGS = ("ring", "plugin", "operators", "nodes")
"""The previous release records the first three, and today's nodes record the last."""

N_PLANTED_INSTANCES = scaled(80, 400)
"""The start of a log that suffices to find the planted changes."""

REMEDY = (
    f"Replicas of release {PREVIOUS} would diverge from today's. Keep the old behaviour until the cluster is "
    "finalized, or give the corrected operator a new name; see docs/developers/contributing.md."
)


@pytest.fixture(scope="module", params=scaled([0], range(4)))
def folder(request, tmp_path_factory):
    """A folder with the logs of one seed, and their outcomes in the previous release."""
    folder = tmp_path_factory.mktemp("logs")
    run_module("record", PREVIOUS, folder, request.param, scaled(1, 6))
    record_nodes(request.param, Log.load(folder / "ring.log").genesis).save(folder / "nodes.log")
    run_module("replay", PREVIOUS, *(folder / f"{name}.log" for name in LOGS))
    return folder


def outcomes_in(folder, name):
    return pickle.loads((folder / f"{name}.outcomes").read_bytes())


@pytest.mark.parametrize("name", LOGS)
def test_both_releases_agree_after_every_entry(folder, name):
    difference = first_difference(outcomes_in(folder, name), replay(Log.load(folder / f"{name}.log")))
    assert difference is None, f"{difference}\n{REMEDY}"


def frozen_tags(decoder):
    schema = FROZEN.read_text()
    (members,) = re.findall(rf"^decoder {decoder}; (.*)", schema, re.MULTILINE)
    return {re.search(rf"^struct {x} array tag=(\w+)", schema, re.MULTILINE)[1] for x in members.split("; ")}


@pytest.mark.parametrize(
    ("name", "decoder", "refused"),
    [
        ("ring", "routing:ConfigMessage", {"denied", "command", "restore"}),
        ("plugin", "routing:_Body", {"denied", "ready", "drop_change"}),
    ],
)
def test_a_log_has_every_configuration_message_and_kind_of_write(folder, name, decoder, refused):
    contents = contents_of(Log.load(folder / f"{name}.log"))
    assert contents.accepted >= frozen_tags(decoder) - refused, "extend workload.py or record_cluster.py"
    assert contents.refused > refused
    assert contents.writes == WRITES


@pytest.mark.parametrize("name", ["ring", "plugin", "nodes"])
def test_the_replayed_replicas_have_the_rows_of_the_recorded_ones(folder, name):
    """The log has the digests that the recorded replicas reported, so it checks the replay itself."""
    recorded = [plain(each.digests) for each in digest_reports(Log.load(folder / f"{name}.log"))]
    replicas = (each for outcome in outcomes_in(folder, name)[1:] for each in outcome["replicas"].values())
    submitted = (message for each in replicas for message in each["submitted"])
    replayed = [each["digests"] for each in submitted if "digests" in each]
    assert any(recorded)
    assert sorted(replayed) == sorted(recorded)


def test_the_log_has_every_operator_and_most_yield_values(folder):
    results = operator_results(Log.load(folder / "operators.log"), outcomes_in(folder, "operators"))
    assert results.keys() == set(
        re.findall(r"^operator operator:([^ ;\n]+)", FROZEN.read_text(), re.MULTILINE)
    )
    barren = [op for op, has_value in results.items() if not has_value]
    assert len(barren) < 0.03 * len(results), f"add valid arguments of {barren} to samples.py"


@pytest.fixture(scope="module")
def planted_folder(folder, tmp_path_factory):
    """A folder with the outcomes of a release whose Config and one of whose operators have changed."""
    changed = tmp_path_factory.mktemp("planted")
    edits = [
        ("routing/rubberband/config.py", "else known - node", "else known | node"),
        ("engine/expressions/evaluate.py", "~value.data, value.valid,", "~value.data, None,"),
    ]
    for name in ("nodes", "operators"):
        log = Log.load(folder / f"{name}.log")
        del log.instances[N_PLANTED_INSTANCES:]
        log.save(changed / f"{name}.log")
    run_module("replay", PREVIOUS, *changed.glob("*.log"), source=planted(changed, edits))
    return changed


@pytest.mark.parametrize(
    ("name", "expected"),
    ids=["Config", "operator"],
    argvalues=[
        ("nodes", r"'Config digest'.*\nafter .*Join"),
        ("operators", r"'returned'.*\nafter .*operators \(not\)"),
    ],
)
def test_a_change_planted_in_the_source_is_found(folder, planted_folder, name, expected):
    later = outcomes_in(planted_folder, name)
    assert re.search(expected, first_difference(outcomes_in(folder, name)[: len(later)], later))
