"""What works in every version of Spark, and how the rest is refused."""

import subprocess
import sys

import pytest

from crescando.errors import SpecError
from crescando.spark import declare_tables, extract, files, load, lookup, lookup_udf, update_from, versions
from crescando.spark.pushdown import scan_rule
from tests.spark.conftest import needs_spark
from tests.spark.programs import create_table
from tests.spark.tables import fresh


def test_the_functions_work(spark, store, at):
    name, copy = fresh("versioned"), fresh("copy")
    create_table(store, name, 50)
    frame = extract(spark, name, **at)
    assert load(frame, copy, create_table=True, primary_key="id", **at).inserted == 50
    assert frame.exceptAll(extract(spark, copy, **at)).count() == 0
    assert update_from(spark.sql("SELECT 7L AS id, 'new' AS name"), copy, **at).updated == 1
    assert lookup(spark.range(7, 8), copy, "id", columns=["name"], **at).collect() == [(7, "new")]


def test_a_missing_feature_names_its_version(spark, at, monkeypatch):
    version = min(versions.installed(), versions.Version(4, 0))
    monkeypatch.setattr(versions, "installed", lambda: version)
    for use in (
        lambda: lookup_udf("t", "id", **at),
        lambda: declare_tables(spark, **at),
        lambda: scan_rule.install(spark, True),
    ):
        with pytest.raises(SpecError, match=rf"needs Spark 4\.1 or newer, but this is {version}"):
            use()


@needs_spark(4, 0)
def test_the_discovered_package_needs_no_class_of_spark_4_1():
    program = "import pyspark.sql.datasource as api; vars(api).pop('DataSourceStreamArrowWriter', None)"
    subprocess.run([sys.executable, "-c", f"{program}; import pyspark_crescando"], check=True, timeout=120)


@needs_spark(4, 1)
def test_an_untested_version_has_pushdown_only_on_request(spark, monkeypatch, caplog):
    monkeypatch.setattr(versions, "NEWEST_TESTED", versions.Version(4, 0))
    files.forget("pushdown-warning")
    session, n_rules = spark.newSession(), []
    for is_wanted in (None, None, False, True):
        scan_rule.install(session, is_wanted)
        n_rules.append(session._jsparkSession.experimental().extraOptimizations().size())
    assert n_rules == [0, 0, 0, 1]
    assert caplog.text.count("pushdown=True") == 1
