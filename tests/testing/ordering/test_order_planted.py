"""Faults planted in the ordering path: each is found by the simulated order within 200 seeds."""

import logging
from collections.abc import Callable

import pytest

from crescando.testing.harness.factories import Factories
from crescando.testing.ordering.faults import ORDER_KINDS
from crescando.testing.ordering.run import run_order_seed
from tests.scale import quick_cases, scaled
from tests.testing.simulation.plants import ORDER_PLANTS

pytestmark = pytest.mark.simulation

SEEDS = 200

FOUND_AT = {
    "let_a_suspicion_share_the_data_credit": 8,
    "forget_a_promise_at_restart": 6,
    "count_a_joiner_before_it_holds_the_tail": 27,
    "promise_without_votes": 1,
    "govern_by_the_newest_membership_at_once": 16,
    "answer_an_old_ballot": 2,
    "forget_watermarks_at_failover": 2,
    "name_no_refusing_instance": 2,
    "route_a_batch_by_its_first_config": 44,
    "never_ask_a_router_again": 5,
    "send_again_only_what_was_never_sent": 1,
    "take_in_numbers_twice": 2,
}
"""Known failing seeds, tried first. The search covers the others in case runs have changed."""

KINDS_OF_INTEREST: dict[str, tuple[str, ...]] = {
    "let_a_suspicion_share_the_data_credit": ("stuck",),
    "forget_a_promise_at_restart": ("usurp", "part_routers", "partition", "reset"),
    "count_a_joiner_before_it_holds_the_tail": ("restart_router", "kill_in_change", "usurp", "crash_router"),
    "prefer_the_lowest_ballot": ("usurp",),
    "govern_by_the_newest_membership_at_once": ("kill_in_change", "isolated_change", "usurp"),
    "take_in_numbers_twice": ("usurp",),
}
"""Faults to draw from where most kinds would only pass the time."""


PROVES_NOTHING = ("rest:", "failed: AttributeError", "failed: TypeError", "failed: NameError")
"""Of a plant that does not fit the code any more nothing would be known."""


@quick_cases("let_*", "prefer_*", "drop_*")
@pytest.mark.parametrize("name", scaled(list(ORDER_PLANTS)[::4], ORDER_PLANTS))
def test_a_planted_fault_is_found(name: str, record_property: Callable[[str, object], None]) -> None:
    logging.disable(logging.CRITICAL)
    with pytest.MonkeyPatch.context() as patch:
        factories = ORDER_PLANTS[name](patch)
        kinds = KINDS_OF_INTEREST.get(name, ORDER_KINDS)
        seeds = dict.fromkeys((FOUND_AT.get(name, 0), *range(SEEDS)))
        found = next(((s, v) for s in seeds if (v := _violations(s, factories, kinds))), None)
    assert found is not None, f"{name} was not found within {SEEDS} seeds"
    seed, violations = found
    record_property("seed", seed)
    print(f"{name}: found by seed {seed}: {violations[0][:160]}")
    assert run_order_seed(seed, kinds=kinds).is_correct, "the seed fails without the fault too"


def _violations(seed: int, factories: Factories, kinds: tuple[str, ...]) -> list[str]:
    """Give what the checkers say, or that the run broke down; that it went round in circles is not enough."""
    try:
        found = run_order_seed(seed, factories=factories, kinds=kinds).violations
    except (AssertionError, LookupError, ValueError) as error:
        return [f"the run failed: {error!r}"]
    return [violation for violation in found if not any(word in violation for word in PROVES_NOTHING)]
