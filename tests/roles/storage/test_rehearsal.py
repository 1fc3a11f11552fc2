"""While an upgrade is pending, a comparison of replicas reports differences and expels no new replica."""

import itertools

import pytest

from crescando.roles.storage.digests import Rehearsal
from crescando.routing.control import Compare, RangeDigest, ReportDigests
from crescando.routing.membership import AppMembership
from crescando.types import FULL_RING, ProcessId

REPLICAS = tuple(ProcessId("storage", f"s{number}", 1) for number in (1, 2, 3))
EQUAL_TABLE, TESTED_TABLE = 0, 1


def compare(order, new, totals):
    """Log one comparison; return the membership after it, and the differences that the new replicas found."""
    groups, rehearsals = [REPLICAS], {each: Rehearsal(each) for each in new}
    membership = AppMembership(storages=frozenset(REPLICAS)).after(Compare(), REPLICAS[0], groups)
    log = []
    for process in order:
        digests = (
            RangeDigest(EQUAL_TABLE, FULL_RING, 5, 0),
            RangeDigest(TESTED_TABLE, FULL_RING, 7, totals[REPLICAS.index(process)]),
        )
        report = ReportDigests(membership.comparison.number, (FULL_RING,), (), digests)
        log.append((process, Rehearsal.draft_of(report) if process in new else report))
    while log:
        sender, body = log.pop(0)
        membership = membership.after(body, sender, groups).settled_among(groups)
        for process, rehearsal in rehearsals.items():
            if report := rehearsal.on_config(sender, body, membership.comparison):
                log.append((process, report))
    return membership, {rehearsal.differences for rehearsal in rehearsals.values()}


@pytest.mark.parametrize("n_new", [1, 2, 3])
def test_no_difference_expels_a_replica(n_new):
    for order, totals in itertools.product(
        itertools.permutations(REPLICAS), itertools.product((0, 1), repeat=3)
    ):
        membership, (differences,) = compare(order, REPLICAS[:n_new], totals)
        verdict = membership.comparison.verdict
        assert membership.storages == set(REPLICAS)
        assert verdict.number == 1
        if len(set(totals)) == 1:
            assert (differences, verdict.n_compared) == ((), 12)
        else:
            outvoted = tuple(x for x, total in zip(REPLICAS, totals, strict=True) if totals.count(total) == 1)
            assert [(each.table, each.processes) for each in differences] == [(TESTED_TABLE, outvoted)]


def test_without_a_rehearsal_the_minority_is_expelled():
    membership, _ = compare(REPLICAS, (), (0, 0, 1))
    assert membership.storages == set(REPLICAS[:2])
