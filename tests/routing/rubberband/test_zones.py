"""A ring under a placement: genesis, routing, admission and planning."""

import random
from dataclasses import replace
from itertools import combinations, count, permutations

import pytest

from crescando.cluster.administration.plans import plan_for
from crescando.cluster.administration.requests import ChangeRequest
from crescando.cluster.nodes.server.handover import handover_moves
from crescando.common.scopes import merged
from crescando.errors import PluginError
from crescando.registry import select
from crescando.routing.base import Refusal
from crescando.routing.control import CreateTable, Join, Leave, Ready, Suspect
from crescando.routing.rubberband import Contract, Rebalance, Replace, Rubberband
from crescando.routing.rubberband.balancing import RingBalancer
from crescando.routing.rubberband.healing import RingHealer, obstacle, plan_change
from crescando.routing.rubberband.placement import RangeSizes
from crescando.types import FULL_RING, KeyRange, MessageKind
from tests.routing.worlds import CLIENT, after, data_message, schema, storage, super_

HALF = 2**63


class Halves:
    def zones(self):
        return {"b": HALF, "a": 0}

    def allows(self, zone, owners):
        return all(owner["site"] in (zone, "*") for owner in owners)


class Apart:
    def zones(self):
        return {"all": 0}

    def allows(self, zone, owners):
        return len({owner["site"] for owner in owners}) == len(owners)


def founded(sites, f=2, rule=Halves, standbys="", ring_ids=None):
    config = Rubberband.genesis(
        storages=[storage(n) for n in range(len(sites))],
        replication=f,
        supers=[super_(0)],
        clients=[CLIENT],
        labels={f"s{n}": {"site": site, "host": str(n)} for n, site in enumerate(sites)},
        placement=select("placement", rule),
        ring_ids=ring_ids,
    )
    joins = [(storage(n), Join(storage(n), (("site", site),))) for n, site in enumerate(standbys, len(sites))]
    return after(config, (CLIENT, CreateTable(schema("t"))), *joins)


def moved(config, transformation):
    config = after(config, (CLIENT, plan_change(config, transformation)))
    return after(
        config,
        *(
            (copy.receiver, Ready(change.id, n))
            for change in config.changes
            for n, copy in enumerate(change.copies)
        ),
    )


@pytest.mark.parametrize("seed", range(30))
def test_genesis_finds_a_ring_exactly_if_one_exists(seed):
    rng = random.Random(seed)
    sites, f = rng.choices("abcd", k=rng.randint(3, 6)), rng.randint(2, 3)

    def is_apart(order):
        return all(len(set((order * 2)[n : n + f])) == f for n in range(len(order)))

    if any(map(is_apart, permutations(sites))):
        config = founded(sites, f, Apart)
        assert is_apart([config.labels_of(each)["site"] for each in config.ring.processes])
    else:
        with pytest.raises(PluginError, match="Apart' cannot be met"):
            founded(sites, f, Apart)


@pytest.mark.parametrize(("sites", "sizes"), [("a" * 20 + "bbb", [20, 3]), ("****aa", [3, 3])])
def test_genesis_shares_nodes_as_evenly_as_permitted(sites, sizes):
    assert [len(circle.ids) for circle in founded(sites).ring.circles] == sizes


@pytest.mark.parametrize(
    ("sites", "ring_ids", "message"),
    [
        ("aaab", None, "zone 'b' has no permitted group"),
        ("aabbc", None, "no zone accepts s4"),
        ("aabb", [0, 1, 2, HALF], "zone 'b' has 1 storage nodes"),
        ("abab", [0, 1, HALF, HALF + 1], "does not allow a range of zone 'a'"),
    ],
)
def test_an_unmet_placement_is_explained(sites, ring_ids, message):
    with pytest.raises(PluginError, match=f"Halves'.*{message}"):
        founded(sites, ring_ids=ring_ids)


@pytest.mark.parametrize(
    ("method", "result", "message"),
    [
        ("zones", lambda _: {}, "include 0"),
        ("zones", lambda _: {"a": 0, "b": 0}, "distinct"),
        ("zones", lambda _: {"a": 0.5}, "failed in zones"),
        ("allows", lambda _: 1 / 0, "ZeroDivisionError"),
        ("allows", lambda _: None, "must return a bool"),
        ("allows", lambda call: call % 2 == 0, "not deterministic"),
    ],
)
def test_a_faulty_placement_is_named(method, result, message):
    calls = count()
    with pytest.raises(PluginError, match=f"Faulty.*{message}"):
        founded("aabb", rule=type("Faulty", (Halves,), {method: lambda *_: result(next(calls))}))


@pytest.mark.parametrize("seed", range(20))
def test_writes_reach_the_successors_in_the_zone_and_reads_a_minimum_cover(seed):
    rng = random.Random(seed)
    ids = [base + at for base in (0, HALF) for at in sorted(rng.sample(range(8), 4))]
    f, failed = rng.randint(2, 3), storage(rng.randrange(8))
    config = after(founded("aaaabbbb", f, ring_ids=ids), (super_(0), Suspect(failed)))
    owners = {}
    for first, base in ((0, 0), (4, HALF)):
        for at in range(base, base + 9):
            primary = sum(each <= at for each in ids[first : first + 4]) - 1
            owners[at] = {storage(first + (primary + r) % 4) for r in range(f)} - {failed}
    points = rng.sample(sorted(owners), rng.randint(1, 8))
    ranges = [KeyRange(at, at) for at in points]

    assert set(config.destset(data_message(MessageKind.WRITE, ranges))) == set().union(
        *map(owners.get, points)
    )
    for offset in range(6):
        read = config.destset(data_message(MessageKind.READ, ranges, offset))
        for at in points:
            (reader,) = (each for each, scope in read.items() for low, high in scope if low <= at <= high)
            assert reader in owners[at]
        for fewer in combinations(config.storages, len(read) - 1):
            assert any(owners[at].isdisjoint(fewer) for at in points)


@pytest.mark.parametrize(("labels", "message"), [((("site", "b"),), "does not allow"), ((), "KeyError")])
def test_admission_refuses_a_change_planned_without_the_placement(labels, message):
    config = after(founded("aabb"), (storage(4), Join(storage(4), labels)))
    change = plan_change(replace(config, placement=None), Replace(storage(0), storage(4)))
    with pytest.raises(Refusal, match=f"Halves'.*{message}"):
        after(config, (CLIENT, change))


def test_labels_are_encoded_and_last_as_long_as_membership_or_a_position():
    config = after(
        founded("aabb", standbys="ab"), (super_(0), Suspect(storage(0))), (storage(5), Leave(storage(5)))
    )
    assert Rubberband.decode(config.encode()) == config
    assert (config.labels_of(storage(0))["site"], config.labels_of(storage(5))) == ("a", {})
    assert moved(config, Replace(storage(0), storage(4))).labels_of(storage(0)) == {}


@pytest.mark.parametrize(
    ("sites", "standbys", "cure"),
    [
        ("aabbb", "", None),
        ("aabbb", "b", None),
        ("aaabb", "b", Contract(storage(0))),
        ("aabb", "ba", Replace(storage(0), storage(5))),
    ],
)
def test_healing_uses_permitted_changes_only(sites, standbys, cure):
    config = after(founded(sites, standbys=standbys), (super_(0), Suspect(storage(0))))
    change = RingHealer().plan_repair(config, may_shrink=config.failed)
    assert (change and change.transformation) == cure
    assert ("Halves" in obstacle(config)) == ("a" not in standbys)


def test_requests_choose_permitted_standbys_and_positions():
    config = founded("aabb", standbys="cba")
    weights = RangeSizes.of({KeyRange(0, HALF - 1): (1000, 0), KeyRange(HALF, FULL_RING.high): (0, 0)})
    expand = plan_for(ChangeRequest("expand"), config, weights).transformation
    assert (expand.process, expand.at > HALF + 2**60) == (storage(5), True)
    assert plan_for(ChangeRequest("replace", "s0"), config, weights).transformation.by == storage(6)
    for wish in (
        ChangeRequest("expand", "s4"),
        ChangeRequest("expand", "s5", at=5),
        ChangeRequest("contract", "s0"),
        ChangeRequest("rebalance", "s2", at=5),
    ):
        assert "Halves" in plan_for(wish, config, weights).refusal


def test_a_forced_contraction_affects_one_zone_and_the_next_expansion_restores_it():
    config = moved(founded("****"), Contract(storage(0), force=True))
    assert [circle.replication for circle in config.ring.circles] == [1, 2]
    assert plan_change(config, Contract(storage(1), force=True)) is None
    assert plan_for(ChangeRequest("expand"), config, RangeSizes()).after.replication == 2


def test_a_node_can_change_zones_if_both_accept_it():
    config = founded("aa*bb", ring_ids=[0, 5, 9, HALF + 5, HALF + 9])
    config = moved(config, Rebalance(storage(2), HALF + 7))
    assert merged(config.owned_arcs(storage(2))) == (KeyRange(HALF + 5, HALF + 8),)


def test_balancing_skips_lighter_nodes_of_other_zones():
    config = founded("aabbbbb", 1)
    weights = {
        KeyRange(0, 999): (1000, 0),
        KeyRange(1000, HALF - 1): (10, 0),
        KeyRange(HALF, FULL_RING.high): (0, 0),
    }
    move = RingBalancer().move(config, weights, gain=0.2, rows_min=1).transformation
    assert (move.process, move.at) == (storage(1), pytest.approx(505, abs=5))


@pytest.mark.parametrize(
    ("sites", "standbys", "moves"),
    [
        ("ab", "b", []),
        ("ab", "ba", [Replace(storage(0), storage(3))]),
        ("aab", "b", [Contract(storage(0), force=True)]),
    ],
)
def test_a_stopping_node_hands_over_within_its_zone(sites, standbys, moves):
    config = founded(sites, 1, standbys=standbys)
    found = handover_moves(storage(0), config, config.storages, config.storages - {storage(0)})
    assert [move.transformation for move in found] == moves
