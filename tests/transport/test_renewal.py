"""A connection that is outdated or silent is replaced before it is closed."""

import asyncio

import pytest

from crescando.transport import keepalive
from crescando.transport.credentials import FileCredentials
from crescando.transport.handshake import SocketLimits
from crescando.types import ProcessId
from tests.transport.test_peers import Site, forger, loop, until  # noqa: F401

CLIENT, ROUTER = ProcessId("client", "a", 1), ProcessId("router", "r1", 1)
LIMITS = SocketLimits(refresh_s=0.02)


@pytest.fixture
def sites(forger, loop, monkeypatch):  # noqa: F811
    """A router, and a client that has dialled it."""
    monkeypatch.setattr(keepalive, "SILENT_S", 0.3)
    near = Site(loop, ROUTER, FileCredentials(forger.authority.issue("router/r1")), limits=LIMITS)
    far = Site(loop, CLIENT, FileCredentials(forger.authority.issue("client/a")), limits=LIMITS)
    far.address = near.listen()
    far.dial(ROUTER)
    until(loop, lambda: bool(near.witness.log))
    yield near, far
    near.transport.close()
    far.transport.close()


def link_of(site):
    (link,) = [each for each in site.transport._links.values() if each.channel and each.channel.is_open]
    return link


def events_of(site):
    return [event for event, _ in site.witness.log]


def test_old_connection_serves_until_its_successor_is_established(sites, forger, loop):  # noqa: F811
    near, far = sites
    old, address, far.address = link_of(far), far.address, None
    forger.authority.issue("client/a")
    until(loop, lambda: old.renews_s < old.expires_s)
    old.renews_s = 0.0
    loop.run_until_complete(asyncio.sleep(0.2))
    assert events_of(far) == ["opened"]

    far.address = address
    until(loop, lambda: len(far.witness.log) == len(near.witness.log) == 3)
    assert events_of(far) == ["opened", "opened", "closed"]
    assert link_of(near).certificate.serial == far.transport.certificate_serial
    assert far.transport.error_of(ROUTER) is None


def test_client_replaces_its_connection_when_the_node_has_a_new_certificate(sites, forger, loop):  # noqa: F811
    near, far = sites
    old = link_of(near)
    forger.authority.issue("router/r1")
    until(loop, lambda: old.renews_s < old.expires_s)
    old.renews_s = 0.0
    until(loop, lambda: len(far.witness.log) == 3)
    assert events_of(far) == ["opened", "opened", "closed"]
    assert link_of(far).certificate.serial == near.transport.certificate_serial


def test_connection_that_cannot_be_renewed_still_ends(sites, forger, loop, monkeypatch):  # noqa: F811
    monkeypatch.setattr(keepalive, "RENEWAL_S", 0.3)
    _, far = sites
    far.address = None
    forger.authority.issue("client/a")
    until(loop, lambda: events_of(far) == ["opened", "closed"])


def test_silent_connection_is_replaced(sites, loop):  # noqa: F811
    near, far = sites
    link_of(near).connection._write_raw = lambda data: None
    until(loop, lambda: len(far.witness.log) == 3)
    assert events_of(far) == ["opened", "opened", "closed"]


def test_connection_that_responds_again_is_kept(sites, loop):  # noqa: F811
    _, far = sites
    old = link_of(far)
    far.transport._renew(old)
    until(loop, lambda: far.transport.n_dials == 2 and not far.transport._dials)
    assert link_of(far) is old
    assert events_of(far) == ["opened"]
