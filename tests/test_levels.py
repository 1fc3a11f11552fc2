"""Which releases work together, and what a Config records of its level."""

import pytest

import crescando
from crescando import levels
from crescando.errors import RemoteProtocolError
from crescando.levels import LEVEL, PREVIOUS_LEVEL, VERSION, client_refusal, node_refusal
from crescando.routing import BaseConfig
from crescando.routing.store import decode_config, found_config
from crescando.transport.handshake import Who, decode_handshake, encode_handshake


class Everywhere(BaseConfig, frozen=True):
    pass


def test_the_package_states_the_same_version():
    assert crescando.__version__ == VERSION


def test_both_supported_levels_have_a_disk_format():
    assert list(levels.DISK_FORMATS) == [PREVIOUS_LEVEL, LEVEL]
    assert [levels.level_of_format(each) for each in (1, 10, 11)] == [11, 11, 12]


@pytest.mark.parametrize("routing", ["rubberband", Everywhere])
def test_a_config_records_its_level(routing):
    new = found_config(routing)
    old = new.at_level(PREVIOUS_LEVEL)
    assert [decode_config(each.encode()).cluster_level for each in (old, new)] == [PREVIOUS_LEVEL, LEVEL]
    assert old.digest() != new.digest()


def test_a_node_joins_its_own_level_and_the_previous_one():
    assert not node_refusal("s1", LEVEL, LEVEL)
    assert not node_refusal("s1", LEVEL, PREVIOUS_LEVEL)
    too_old, too_new = (
        node_refusal("s1", PREVIOUS_LEVEL, LEVEL),
        node_refusal("s1", LEVEL + 1, PREVIOUS_LEVEL),
    )
    assert f"s1 runs crescando 0.8.0, but the cluster's upgrade to {VERSION} is final" in too_old
    assert f"after {VERSION}, but the cluster is at version 0.8.0" in too_new


def test_a_client_uses_its_own_level_and_the_next_one():
    assert not client_refusal(LEVEL)
    assert not client_refusal(LEVEL + 1)
    assert not client_refusal(PREVIOUS_LEVEL, needed_level=PREVIOUS_LEVEL)
    assert "still at version 0.8.0; run 'crescando upgrade'" in client_refusal(PREVIOUS_LEVEL)
    assert "served by 0.8.0; restart" in client_refusal(PREVIOUS_LEVEL, is_embedded=True)
    assert "upgrade the client" in client_refusal(LEVEL + 2)


def test_an_earlier_protocol_is_refused_by_name():
    expected = f"crescando 0.6.0 cannot work with {VERSION}; upgrade the older side"
    with pytest.raises(RemoteProtocolError, match=expected):
        decode_handshake(Who, encode_handshake(Who(9, "crescando")))
