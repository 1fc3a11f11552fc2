from pathlib import Path

import pytest

from crescando.compute.kernels import program_format as ops
from crescando.engine.scan.programs.assembler import PLACES, Assembler
from crescando.engine.scan.programs.facts import ProgramDeclinedError
from crescando.engine.scan.programs.instructions import SIGNATURES
from crescando.engine.scan.programs.prepared import PreparedShape
from crescando.errors import CrescandoError
from tests.query.plans.listings import LISTINGS, QUERIES, listing, listings, open_shop

MANUAL = Path(__file__).parents[3] / "docs/developers/internals/programs.md"


@pytest.fixture(scope="module")
def store():
    with open_shop() as opened:
        yield opened


def test_the_listings_are_those_that_were_reviewed(store):
    hint = "run `python -m tests.query.plans`, and review the changes of listings.txt"

    assert listings(store).splitlines() == LISTINGS.read_text("utf-8").splitlines(), hint


def test_the_manual_shows_the_present_listing_and_every_instruction(store):
    manual = MANUAL.read_text("utf-8")

    assert listing(store, QUERIES["Groups"]) in manual
    assert [each.name for each in SIGNATURES.values() if f"`{each.name}`" not in manual] == []


def test_every_instruction_has_a_signature():
    assert [getattr(ops, each.name) for each in SIGNATURES.values()] == list(SIGNATURES)
    assert list(SIGNATURES) == list(range(ops.MATCH + 1))


def test_an_operand_of_another_instruction_is_refused():
    with pytest.raises(ValueError, match="too many values"):
        Assembler().emit(ops.GUARD, PLACES, divisor=2)


@pytest.mark.parametrize(
    ("options", "is_analyze", "is_verbose"),
    [
        ("", False, False),
        ("VERBOSE", False, True),
        ("(VERBOSE)", False, True),
        ("ANALYZE VERBOSE", True, True),
        ("(VERBOSE true, ANALYSE)", True, True),
        ("(ANALYZE on, VERBOSE off)", True, False),
    ],
)
def test_options(store, options, is_analyze, is_verbose):
    plan = str(store.sql(f"EXPLAIN {options} (SELECT sum(id) FROM shops)"))

    assert ("Total: " in plan, "LOAD" in plan) == (is_analyze, is_verbose)
    assert "executor: a prepared program" in plan
    assert "chosen" not in plan


@pytest.mark.parametrize(
    ("options", "sqlstate"), [("(VERBOSE, COSTS)", "0A000"), ("(VERBOSE,)", "42601"), ("(VERBOSE", "42601")]
)
def test_invalid_options(store, options, sqlstate):
    with pytest.raises(CrescandoError) as raised:
        store.sql(f"EXPLAIN {options} SELECT 1")

    assert raised.value.sqlstate == sqlstate


def test_a_declined_program_leaves_the_steps_of_a_cycle(store, monkeypatch):
    def decline(*_):
        raise ProgramDeclinedError("it is too large")

    monkeypatch.setattr(PreparedShape, "program", decline)
    read, join = (listing(store, QUERIES[each]) for each in ("Groups", "A join in place"))

    assert "executor: a cycle, since its program declines it: it is too large" in read
    assert "chosen" in read
    assert "no listing, since its program declines it" in join


@pytest.mark.parametrize("condition", ["cents > NULL", "cents + NULL > 1", "cents / (shop - shop) > 1"])
def test_nulls_and_row_errors_do_not_fail_a_listing(store, condition):
    assert "scan 1, of sales:" in listing(
        store, f"SELECT sum(shop) FROM sales WHERE id = shop OR {condition}"
    )
