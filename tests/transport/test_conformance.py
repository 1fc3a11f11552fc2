"""What every transport promises (RB13 §5.2): the same tests over each."""

from collections.abc import Iterator

import pytest

from crescando.testing.conformance.channels import CHANNEL_RULES, Bench, churn
from tests.scale import full_only, scaled
from tests.transport import socket_worlds
from tests.transport.witness import WORLDS

ALL_WORLDS = WORLDS | {
    "tcp": socket_worlds.tcp,
    "unix": socket_worlds.unix,
    "tls": socket_worlds.tls,
    "uvloop": socket_worlds.uvloop_tls,
}


@pytest.fixture(params=ALL_WORLDS)
def bench(request: pytest.FixtureRequest) -> Iterator[Bench]:
    if request.param in ("tls", "uvloop"):
        pytest.importorskip("cryptography")
    world = ALL_WORLDS[request.param]()
    yield Bench(lambda process: world.transport, world.settle, steps_max=10_000)
    world.close()


@pytest.mark.parametrize("rule", CHANNEL_RULES)
def test_channel_rule(bench, rule):
    CHANNEL_RULES[rule](bench)


@pytest.mark.parametrize("seed", range(1, scaled(3, 10)))
@full_only
def test_churn_with_more_seeds(bench, seed):
    churn(bench, seed)
