"""A fenced client never retransmits into another cluster, and returns only work that had no effect."""

import pytest

from crescando.consensus.base import Ballot
from crescando.roles.client.single_run import SingleRunClient
from crescando.roles.client.tracking.records import TokenBatch, one_by_one
from crescando.routing.ecast.application import Application
from crescando.routing.ecast.messages import Expelled, RouteRequest, RouterWelcome, Stable
from crescando.routing.rubberband import Rubberband
from tests.roles.client.test_core import ME, ROUTER, S0
from tests.roles.storage.test_core import add, read_all


def receive(core, message):
    """Deliver a router's message; return the message numbers that the client then sends."""
    core.on_message(ROUTER, message, 0.0)
    routed = [each.submission for _, each in core.flush(0.0).send if isinstance(each, RouteRequest)]
    return [number for each in routed for number in range(each.first, each.last + 1)]


def welcome(learned):
    return RouterWelcome(Ballot(1, ROUTER), True, ROUTER, learned)


def errors(core):
    return {each.token: each.error.applied for each in one_by_one(core.take_events()) if each.error}


@pytest.fixture
def core():
    """A client that has sent writes 2 and 3, configuration message 4 and read 5; tokens equal numbers."""
    core = SingleRunClient(
        ME, multicast=Application(ME, (ROUTER,)), storages=(S0,), join=b"join", config_type=Rubberband
    )
    core.on_connected(ROUTER, 0.0)
    assert receive(core, welcome(0)) == [1]
    core.confirm_join(-1)
    core.request_batch(TokenBatch((2, 3), [add(1, 1)] * 2))
    core.submit_config(4, b"drop")
    core.request(5, read_all())
    core.flush(0.0)
    return core


def test_only_a_leader_that_knows_the_client_gets_retransmissions(core):
    assert receive(core, welcome(0)) == []
    assert core.is_disowned
    assert receive(core, welcome(2)) == [3, 4, 5]


@pytest.mark.parametrize(
    ("learned", "unsent", "failed"),
    [(2, [3, 4, 5, 6], {}), (0, [6], {2: "unknown", 3: "unknown", 4: "unknown", 5: "no"})],
)
def test_an_expulsion_returns_what_is_certainly_not_in_the_log(core, learned, unsent, failed):
    core.request(6, add(1, 1))
    assert receive(core, Expelled(9, learned)) == []
    assert [token for token, _ in core.take_unsent()] == unsent
    assert errors(core) == failed


def test_a_restart_ends_sent_work_with_what_is_known(core):
    receive(core, Stable(2, (), 1 << 20))
    core.request(6, add(1, 1))
    core.close("restarted")
    assert [token for token, _ in core.take_unsent()] == [6]
    assert errors(core) == {2: "yes", 3: "unknown", 4: "unknown", 5: "no"}
    assert core.is_idle
