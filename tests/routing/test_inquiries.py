"""Both kinds of Config count votes and drain processes in the same way."""

import pytest
from msgspec.structs import replace

from crescando.routing import BaseConfig
from crescando.routing.control import (
    CreateTable,
    Depart,
    Drain,
    Expel,
    Join,
    OpenInquiry,
    SetMinReplicas,
    Suspect,
    Trust,
)
from crescando.routing.store import decode_config, found_config
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import ProcessId
from tests.routing.test_tables import CLIENT, READ, S1, S2, SUPER, WRITE, after

SECOND = ProcessId("super", "u2")


class Everywhere(BaseConfig, frozen=True):
    pass


def logged(config, sender, *bodies):
    for body in bodies:
        config = after(config, sender, body)
        assert decode_config(config.encode()) == config
    return config


@pytest.fixture(params=["rubberband", Everywhere])
def config(request):
    table = TableSchema("t", (ColumnDef("k", DataType.INT64, False),), "k")
    return logged(found_config(request.param, ["s1", "s2"]), CLIENT, Join(CLIENT), CreateTable(table))


def test_only_a_vote_in_the_latest_inquiry_counts(config):
    config = logged(config, SUPER, OpenInquiry(S1), OpenInquiry(S1))
    assert logged(config, SUPER, Suspect(S1, 1, (S2,))) == config
    assert logged(config, SUPER, Suspect(S1, 2, (S2,))).failed == {S1}


def test_a_replica_without_a_witness_is_pending_until_a_new_vote(config):
    config = logged(config, SUPER, OpenInquiry(S1), OpenInquiry(S2), Suspect(S1, 1), Suspect(S2, 1))
    assert config.pending == {S1, S2}
    config = logged(config, SUPER, Trust(S2), OpenInquiry(S1))
    assert config.pending == {S1}
    assert logged(config, SUPER, Suspect(S1, 2, (S2,))).failed == {S1}


def test_a_replica_that_only_lags_must_leave_min_replicas(config):
    config = logged(logged(config, CLIENT, SetMinReplicas(2)), SUPER, OpenInquiry(S1))
    assert logged(config, SUPER, Suspect(S1, 1, (S2,))).failed == {S1}
    config = logged(config, SUPER, Suspect(S1, 1, (S1, S2)))
    assert config.pending == {S1}
    assert logged(config, CLIENT, SetMinReplicas(1)).failed == {S1}


def test_an_old_vote_does_not_complete_a_majority(config):
    config = logged(logged(config, SECOND, Join(SECOND)), SUPER, OpenInquiry(S1), Suspect(S1, 1, (S2,)))
    assert logged(config, SECOND, Suspect(S1, 1, (S2,))).failed == {S1}
    assert not logged(config, SECOND, OpenInquiry(S1), Suspect(S1, 2, (S2,))).failed
    assert not logged(config, SECOND, Depart()).failed
    assert logged(config, SUPER, Expel((S1, SECOND))).members() == {CLIENT, S1, S2, SUPER}


def test_a_draining_replica_only_applies_writes(config):
    config = logged(config, S1, Drain())
    assert {each for n in range(6) for each in config.destset(replace(READ, replica_offset=n))} == {S2}
    assert config.destset(WRITE)[S1] == ()
    config = logged(config, S1, Depart())
    assert (config.failed, config.retired) == ({S1}, ())


def test_a_draining_replica_is_no_survivor(config):
    config = logged(config, S1, Drain())
    assert logged(config, SUPER, OpenInquiry(S2), Suspect(S2, 1, (S1,))).pending == {S2}
    config = logged(config, S2, Drain(), Depart())
    assert not config.failed
    assert config.destset(READ)
