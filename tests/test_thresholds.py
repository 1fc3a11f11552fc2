"""The switch that lowers the thresholds covers all of them, and the counts of rules cover all rules."""

import pkgutil
import re
from collections import Counter

import crescando
from tests.query.conftest import fill
from tests.query.plans.cases import examples
from tests.query.rules import RULES, counting_rules
from tests.thresholds import low_thresholds

SIZE = re.compile(r"\w*(ROWS|KEYS|VALUES|NODES|WORK_MIN|ZONES_MIN)\w*")

NO_THRESHOLDS = {
    "ASSUMED_ROWS": "an estimate",
    "_ROWS_PER_KEY": "an estimate",
    "_GUESSED_VALUES": "an estimate",
    "WARNED_ROWS": "adds only a warning",
    "_ROWS_MAX": "prevents an overflow",
    "_ALL_ROWS": "prevents an overflow",
    "VECTOR_ROWS": "a property of DuckDB",
    "_ROWS_MIN": "a property of DuckDB",
    "ZONE_ROWS": "compiled into the kernels",
}


def test_every_size_of_the_planner_and_of_reuse_is_lowered():
    packages = map(pkgutil.resolve_name, ("crescando.query", "crescando.engine.scan.programs.reuse"))
    paths = [x.name for each in packages for x in pkgutil.walk_packages(each.__path__, f"{each.__name__}.")]

    def sizes():
        return {
            (path, name, value)
            for path in paths
            for name, value in vars(pkgutil.resolve_name(path)).items()
            if type(value) is int and value > 16 and SIZE.fullmatch(name) and name not in NO_THRESHOLDS
        }

    real = sizes()
    with low_thresholds():
        assert real
        assert real & sizes() == set()


def test_each_rule_with_an_example_is_counted():
    assert examples().keys() <= RULES.keys()


def test_only_low_thresholds_let_small_tables_restrict_reads_and_reuse_results():
    def fired():
        counts = Counter()
        with counting_rules(counts), crescando.open(timeout_s=120) as store:
            fill(store)
            store.sql("SELECT id FROM sales WHERE shop IN (SELECT id FROM shops ORDER BY id LIMIT 1)")
            for n_rows in (200, 201):
                for _ in range(3):
                    assert store.sql("SELECT count(weight) FROM sales").rows() == [(n_rows,)]
                store.sql(f"INSERT INTO sales (id, weight) VALUES ({n_rows}, 1)")
        return bool(counts["reads restricted by keys"]), bool(counts["reused results"])

    assert fired() == (False, False)
    with low_thresholds():
        assert fired() == (True, True)
