import pytest

from benchmarks.apps import measure, report
from benchmarks.apps.carrier import Carrier
from benchmarks.apps.load import TEMPLATES
from tests.benchmarks.test_follow import needs_postgres
from tests.scale import full_only


@full_only
@needs_postgres
def test_answers_are_compared_and_a_refusal_does_not_end_the_run():
    page = {"page": TEMPLATES["Pages: a search with its number of matches"]}
    with measure.loaded(Carrier(0.002)) as systems:
        # Functions in other languages than SQL never arrive.
        systems.source.link.execute(
            "CREATE FUNCTION one() RETURNS integer LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'"
        )
        *alone, refused = systems.alone({**TEMPLATES, "procedural": "SELECT one()"}, 1)
        mixed = systems.mixed(page, 2, 0, 4)
        n_compared = systems.check(page)
        with pytest.raises(AssertionError, match="different answers"):
            systems.check({"server": "SELECT version()"})

    assert [each.name for each in alone] == list(TEMPLATES)
    assert refused.follower_s is None
    assert "refused with 42883" in report.alone([*alone, refused]).partition("| procedural |")[2]
    assert min(mixed.follower_rate, mixed.source_rate, mixed.write_rate) > 0
    assert (mixed.n_failed, n_compared) == (0, 1)
    assert "\n| 2 |" in report.mixes([mixed])
