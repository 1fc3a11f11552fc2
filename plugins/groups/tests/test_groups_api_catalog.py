"""Selecting a protocol by guarantees, and validating its options."""

import pytest
from crescando_groups import Message, Settings, View, local
from crescando_groups.catalog import configure

from crescando.errors import SpecError

WAIT_S = 30


def sites(*sizes):
    return {group: [f"{group}{n}" for n in range(size)] for group, size in zip("abc", sizes, strict=False)}


@pytest.mark.parametrize(
    ("sizes", "guarantees", "name"),
    [
        ((1, 1), {}, "fifo"),
        ((3, 3), {"order": "causal", "survive": "members"}, "causal"),
        ((3, 3), {"order": "total", "uniform": True}, "rounds"),
        ((3, 3), {"order": "total", "genuine": True}, "timestamps-local"),
        ((3, 3, 3), {"order": "total", "survive": "sites"}, "tolerant"),
        ((3, 3, 3), {"order": "causal", "survive": "sites"}, "semantic-causal"),
        ((3, 1, 1), {"order": "total", "survive": "members"}, "tolerant"),
        ((1, 1), {"order": "total", "survive": "any"}, "fenced"),
        ((3,), {"purge": True}, "semantic"),
        ((3,), {"purge": True, "uniform": True}, "semantic-uniform"),
        ((3,), {"purge": True, "order": "causal"}, "semantic-causal"),
        ((3,), {"purge": True, "order": "total"}, "semantic-total"),
        ((3,), {"views": True}, "semantic-views"),
    ],
)
def test_guarantees_select_a_protocol(sizes, guarantees, name):
    assert configure(sites(*sizes), **guarantees).protocol.name == name


@pytest.mark.parametrize(
    ("sizes", "choices", "message"),
    [
        ((3,), {"order": "total", "survive": "sites"}, r"\(a: 3\).*use three or more groups"),
        ((3, 3), {"order": "total", "survive": "sites"}, r"\(a: 3, b: 3\).*use three or more groups"),
        ((5, 1, 1), {"survive": "sites"}, "groups of similar size"),
        ((2,), {"survive": "members"}, "three or more members per group"),
        ((3,), {"purge": True, "genuine": True}, "no protocol gives genuine=True, purge=True; drop one"),
        ((3, 3, 3), {"genuine": True, "survive": "sites"}, "survive='sites'; drop one"),
        ((3,), {"order": "random"}, "order must be one of fifo, causal, total"),
        ((3,), {"survive": "all"}, "survive must be one of"),
        ((3,), {"purge": "no"}, "purge must be True or False"),
        ((3,), {"protocol": "paxos"}, "no protocol 'paxos'.*fifo, causal"),
        ((3,), {"protocol": "fifo", "order": "total"}, "omit it or order="),
        ((3,), {"ordr": "total"}, "no option 'ordr'.*guarantees are: order"),
        ((3,), {"protocol": "semantic", "bufer": 1}, "no option 'bufer'; its options are: buffer"),
        ((3,), {"protocol": "semantic", "buffer": 0}, "buffer must be a positive number"),
        ((3,), {"settings": {"window": 1}}, "settings must be a crescando_groups.Settings"),
    ],
)
def test_impossible_choices_are_explained(sizes, choices, message):
    with pytest.raises(SpecError, match=message):
        local(sites(*sizes), **choices)


def test_spelling_out_a_default_does_not_change_the_configuration():
    implicit = configure(sites(3), purge=True)
    explicit = configure(sites(3), protocol="semantic", **implicit.options, settings=Settings(suspicion_s=1))
    assert "buffer" in implicit.options
    assert implicit.terms() == explicit.terms()


def test_purging_lets_a_sender_pass_members_that_do_not_read():
    with local(sites(3), purge=True, buffer=4, settings=Settings(suspicion_s=WAIT_S)) as members:
        for price in range(50):
            members["a0"].send(b"%d" % price, obsoletes="price")
        prices = [members["a1"].poll(WAIT_S).payload]
        while prices[-1] != b"49":
            prices.append(members["a1"].poll(WAIT_S).payload)
        assert len(prices) <= 5


def test_survivors_receive_a_view_without_the_closed_member():
    with local(sites(3), views=True, settings=Settings(suspicion_s=WAIT_S)) as members:
        members["a2"].close(0)
        members["a0"].declare_down("a2")
        members["a1"].declare_down("a2")
        for me in ("a0", "a1"):
            while (view := members[me].poll(WAIT_S)).members != ("a0", "a1"):
                assert isinstance(view, View)
        members["a1"].send(b"x")
        assert members["a0"].poll(WAIT_S) == Message("a1", 1, ("a",), b"x")
