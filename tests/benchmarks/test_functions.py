from benchmarks.functions import __main__ as functions
from benchmarks.functions.calls import calls
from benchmarks.functions.cliffs import CLIFFS
from benchmarks.functions.events import STATEMENTS
from tests.scale import scaled


def test_every_statement_runs(tmp_path):
    options = "--rows 40 --only cliffs mix many events --timeout 60 --seconds 0 --out"
    chosen = scaled(["FROM hits", "events", "(d", "(ts"], [""])
    results = functions.main([*options.split(), str(tmp_path / "out.json"), "--match", *chosen])

    assert all("ratio" in results["cliffs"][name] for name in CLIFFS)
    assert all("cpu_ratio" in results["events"][name] for name in STATEMENTS)
    assert sum("cpu_ratio" in each for each in results["many"].values()) > scaled(40, 250)
    assert min(results["mix"].values()) > 0
    assert len({each.sql for each in calls()}) >= len(results["many"]) > scaled(40, 250)
    assert {name: each["error"] for name, each in results["many"].items() if "error" in each} == {}
