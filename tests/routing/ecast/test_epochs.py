"""Survivors of an earlier cluster epoch have the names of present members, and must have no effect."""

import pytest

from crescando.routing.ecast.application import Application
from crescando.routing.ecast.messages import RouterHello, StableUpTo
from crescando.routing.roster import FoundingSettings, Roster
from tests.routing.ecast.systems import CONSENSUS, M3, R1, R2, R3, System


@pytest.mark.parametrize("consensus", CONSENSUS)
def test_a_roster_is_replicated_in_a_later_epoch(consensus):
    system = System(consensus=consensus, epoch=5)
    roster = Roster(FoundingSettings(3, 1, 1, 1, is_durable=True), (), epoch=5, version=1)
    for each in (R1, R2, R3):
        system.router(each).mseq.roster = Roster(roster.settings, (), epoch=5)
    system.router(R1).propose_roster(roster)
    system.write()
    system.run(1.0)
    assert [system.router(each).mseq.roster for each in (R1, R2, R3)] == [roster] * 3
    assert system.router(R1).broadcast.ballot.epoch == 5
    system.check()


@pytest.mark.parametrize("consensus", CONSENSUS)
def test_an_old_router_is_stopped_and_none_of_its_messages_count(consensus):
    old, new = System(1, consensus, epoch=1), System(2, consensus, epoch=2)
    recorded = [RouterHello(1), StableUpTo(1000, ())]
    old.network.on_send = lambda *sent: sent[:2] == (R1, R2) and recorded.append(sent[2])
    old.write()
    old.run(1.0)

    follower, now_s = new.router(R2), new.time.now_s()
    follower.on_disconnected(R1, now_s)
    follower.on_connected(R1, now_s)
    replies = [message for peer, message in follower.flush(now_s).send if peer == R1]
    before = follower.log.hint, follower.broadcast.learned
    for message in recorded:
        follower.on_message(R1, message, now_s)
        assert not follower.flush(now_s).stop
        assert (follower.log.hint, follower.broadcast.learned) == before

    old.router(R1).on_message(R2, replies[0], old.time.now_s())
    assert "epoch 2 has begun" in old.router(R1).flush(old.time.now_s()).stop


@pytest.mark.parametrize("epoch", [1, 3])
def test_a_member_of_another_epoch_gets_no_message(epoch):
    system = System(epoch=2)
    router, application, now_s = system.router(R1), Application(M3, [R1], epoch=epoch), system.time.now_s()
    application.on_connected(R1, now_s)
    [(_, hello)] = application.flush(now_s).send
    router.on_disconnected(M3, now_s)
    router.on_message(M3, hello, now_s)
    output = router.flush(now_s)
    assert output.reset == [M3]
    assert M3 not in dict(output.send)
