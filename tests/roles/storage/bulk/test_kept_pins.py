"""Pins that clients keep: how long they last, on a simulated clock."""

import pytest

from crescando.roles.limits import StorageLimits
from crescando.roles.protocol.pins import KeepPin, PinFault, PinId
from crescando.routing.rubberband import DropTable, Leave, Pin, Suspect, encode_message
from tests.roles.storage.bulk.test_pins import PinDesk
from tests.roles.storage.test_core import ALICE, BOB, add, insert, super_

DAY_S = 86_400.0
PIN = PinId(ALICE, 3)


def keeping(*keepers, is_transactional=True, **limits):
    desk = PinDesk(limits=StorageLimits(**limits))
    desk.deliver(ALICE, 2, insert(1, 2))
    desk.deliver(ALICE, 3, encode_message(Pin((), 60.0, is_transactional)))
    desk.run()
    for each in keepers:
        desk.ask(KeepPin(PIN), each)
    return desk


def is_held_after(desk, seconds):
    desk.now_s += seconds
    desk.flush()
    desk.run()
    return len(desk.core.pins) == 1


def expel(desk, client, number=1):
    desk.deliver(super_(0), number, encode_message(Suspect(client)))
    desk.run()
    assert not desk.core.config.is_member(client)


@pytest.mark.parametrize("is_transactional", [True, False])
def test_a_kept_pin_does_not_expire(is_transactional):
    desk = keeping(ALICE, is_transactional=is_transactional)
    desk.deliver(ALICE, 4, add(5, 1))
    assert is_held_after(desk, DAY_S)
    assert is_held_after(desk, DAY_S)
    assert desk.fetch(PIN) == {1: 10, 2: 20}


def test_a_pin_ends_when_its_disconnected_client_is_expelled():
    desk = keeping(ALICE)
    desk.core.on_disconnected(ALICE, desk.now_s)
    assert is_held_after(desk, 3.0)
    expel(desk, ALICE)
    assert not is_held_after(desk, 0.0)
    assert "has ended or lost its connection" in desk.fetch(PIN).text


def test_a_pin_outlasts_one_of_two_keepers():
    desk = keeping(ALICE, BOB)
    desk.core.on_disconnected(ALICE, desk.now_s)
    expel(desk, ALICE)
    assert is_held_after(desk, DAY_S)


def test_a_former_identity_does_not_keep_the_pin_of_a_dead_client():
    desk = keeping(ALICE)
    expel(desk, ALICE)
    for identity in (ALICE, BOB):
        desk.ask(KeepPin(PIN), identity)
        desk.core.on_disconnected(identity, desk.now_s)
    expel(desk, BOB, 2)
    assert not is_held_after(desk, 0.0)


def leave(desk):
    desk.core.on_disconnected(ALICE, desk.now_s)
    desk.deliver(ALICE, 4, encode_message(Leave(ALICE)))
    desk.run()


INTERRUPTIONS = {
    "withdrawn": lambda desk: desk.ask(KeepPin(PIN, is_kept=False), ALICE),
    "disconnected": lambda desk: desk.core.on_disconnected(ALICE, desk.now_s),
    "suspended": lambda desk: expel(desk, ALICE),
    "left": leave,
}


@pytest.mark.parametrize("is_kept_again", [False, True])
@pytest.mark.parametrize("how", INTERRUPTIONS)
def test_a_pin_without_a_keeper_has_a_whole_lease(how, is_kept_again):
    desk = keeping(ALICE)
    assert is_held_after(desk, DAY_S)
    INTERRUPTIONS[how](desk)
    assert is_held_after(desk, 59.0)
    if is_kept_again:
        desk.ask(KeepPin(PIN), BOB)
    assert is_held_after(desk, 2.0) == is_kept_again


def test_an_idle_pin_leaves_its_place_to_a_new_one():
    desk = keeping(ALICE, is_transactional=False, pins=1)
    refused = desk.pin(4)
    assert is_held_after(desk, 61.0)
    accepted = desk.pin(5)
    desk.run()
    assert isinstance(desk.fetch(refused), PinFault)
    assert desk.fetch(accepted) == desk.fetch(PIN) == {1: 10, 2: 20}


def test_an_idle_pin_yields_its_memory():
    desk = keeping(ALICE, is_transactional=False, pinned_bytes=1)
    assert is_held_after(desk, 61.0)
    desk.deliver(ALICE, 4, encode_message(DropTable("accounts")))
    desk.run()
    assert not is_held_after(desk, 1.0)
    assert "end snapshots sooner, or raise storage.pinned_bytes" in desk.fetch(PIN).text
