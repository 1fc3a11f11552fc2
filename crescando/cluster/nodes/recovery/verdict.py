"""Decide whether the cluster may start. This module performs no I/O.

Every route into a recovery calls `decide`: a node that finds no other running, one that finds a cluster which
cannot continue, each storage node again once it has read the logs, and ``crescando recover``.

Invariants:

- A cluster that may still be serving is never started a second time, unless an operator gives its nodes up.
- A start loses no acknowledged write that `proof` can account for, unless an operator accepts the loss.
- Equal evidence gives an equal verdict, so the nodes agree without a leader.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto

from crescando.cluster.administration.status import describe_data
from crescando.cluster.nodes.recovery.evidence import Evidence, Running
from crescando.cluster.nodes.recovery.proof import Doubt, Proof
from crescando.roles.protocol.discovery import Startup
from crescando.roles.protocol.findings import Findings, Part
from crescando.routing.roster import name_order
from crescando.routing.store import ReplicaSet


class Action(Enum):
    JOIN = auto()
    """The running cluster can continue, as far as is known."""
    WAIT = auto()
    """The cluster needs the absent nodes."""
    RECOVER = auto()
    """Stop any running nodes, read the logs, and decide again."""
    START = auto()
    REFUSE = auto()
    """Only an operator can help."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """What the nodes do, and why.

    Attributes
    ----------
    absent : tuple of str
        The nodes that the cluster waits for or, with `Action.RECOVER`, could do without.
    may_lose : bool
        Whether the cluster starts only because an operator has accepted a loss; `reason` describes it.
    """

    action: Action
    reason: str = ""
    remedy: str = ""
    absent: tuple[str, ...] = ()
    may_lose: bool = False

    def __str__(self) -> str:
        return "; ".join(filter(None, (self.reason, self.remedy)))


def decide(evidence: Evidence) -> Verdict:
    """Return whether the cluster may start, from what its disks and its running nodes can prove."""
    proof = Proof(evidence)
    if evidence.running is not None:
        return _while_running(evidence, evidence.running, proof)
    if evidence.required and not _may_spare(evidence, proof):
        return _wait_for(evidence.required, evidence)
    if conflict := _conflict(evidence):
        return conflict
    if evidence.findings is None:
        return Verdict(Action.RECOVER, absent=tuple(evidence.required))
    if not evidence.is_durable:
        return _from_memory(evidence, evidence.findings)
    return _from_logs(evidence, evidence.findings, proof) if evidence.generation else Verdict(Action.START)


# Running and absent nodes.


def _while_running(evidence: Evidence, running: Running, proof: Proof) -> Verdict:
    may_recover = not evidence.required or _may_spare(evidence, proof)
    if outage := _outage(running):
        if may_recover:
            return Verdict(Action.RECOVER, outage, absent=tuple(evidence.required))
        waiting = _wait_for(evidence.required, evidence)
        return replace(waiting, reason=f"{outage}; {waiting.reason}")
    if may_recover and (stall := _stall(running, evidence.required, proof)):
        return Verdict(Action.RECOVER, stall, absent=tuple(evidence.required))
    return Verdict(Action.JOIN)


def _outage(running: Running) -> str:
    """Return why a running cluster can never serve all its rows again, or an empty string."""
    if not running.has_leader and len(set(running.routers) - running.ended) < running.quorum:
        return "a majority of the routers has restarted"
    if any(set(owners) <= running.ended for owners in running.replica_sets):
        return "every replica of a key range has restarted"
    return ""


def _stall(running: Running, absent: Collection[str], proof: Proof) -> str:
    """Return why a running cluster cannot serve all its rows without some nodes, or an empty string."""
    routers = [x for x in running.routers if x not in running.ended and x.node not in absent]
    is_leaderless = not running.has_leader and not running.knows_leader
    if is_leaderless and len(routers) < running.quorum:
        return "a majority of the routers has restarted or is absent"
    # Other ranges may still be served, so the cluster stops only if it is likely to start again.
    for owners in running.replica_sets if proof.has_few_doubts else ():
        has_failed = any(each in running.ended or each in running.pending for each in owners)
        if has_failed and all(each in running.ended or each.node in absent for each in owners):
            return "every replica of a key range has restarted or is absent"
    return ""


def _may_spare(evidence: Evidence, proof: Proof) -> bool:
    """Return whether the required nodes cannot be serving, and the logs may prove them dispensable."""
    absent, group = set(evidence.required), set(evidence.last_routers)
    roles = [{each.node for each in evidence.members(role)} for role in ("router", "storage", "super")]
    if not absent <= set().union(*roles) or any(each.isdisjoint(evidence.states) for each in roles):
        return False
    if not group or 2 * len(group & absent) > len(group):
        return False
    n_routers, n_silent = len(roles[0]), len(roles[0] - evidence.states.keys())
    # Half of the routers may have become a majority of the group, but they cannot serve without a member.
    if 2 * n_silent > n_routers or (2 * n_silent == n_routers and not proof.has_all_members):
        return False
    return evidence.findings is not None or proof.is_possible


def _wait_for(nodes: Iterable[str], evidence: Evidence) -> Verdict:
    absent = tuple(sorted(nodes, key=name_order))
    reason, remedy = f"recovery needs {', '.join(absent)}", f"start {', '.join(absent)}"
    if evidence.is_durable:
        if faults := [x.description for x in Proof(evidence).doubts.values() if x.kind != "absent"]:
            reason += f", because the other disks may lack writes: {'; '.join(faults)}"
        remedy += (
            ", or, if a host is gone for good, give up any writes that only it has: stop one of the others, "
            f"and start it with --without {','.join(sorted({*absent, *evidence.given_up}, key=name_order))}"
        )
    return Verdict(Action.WAIT, reason, remedy, absent)


# The directories.


def _conflict(evidence: Evidence) -> Verdict | None:
    """Refuse directories that do not share one history."""
    storages = evidence.storages
    stores = {each.store: node for node, each in storages.items() if each.store}
    if len(stores) > 1:
        reason = f"{' and '.join(stores.values())} hold data of different stores"
        return Verdict(Action.REFUSE, reason, "check data_dir on each host")
    latest = {node: x for node, x in storages.items() if x.generation == evidence.generation}
    starts: dict[str, list[str]] = {}
    for node, each in storages.items():
        if node in latest or _has_diverged(each, latest):
            starts.setdefault(each.start, []).append(node)
    if len(starts) > 1:
        sides = " and ".join("+".join(nodes) for nodes in starts.values())
        return Verdict(
            Action.REFUSE,
            f"{sides} were started separately and may hold different writes",
            "stop the hosts of one side, start the cluster --without their nodes, and then let them rejoin",
        )
    return None if evidence.generation else _founding_conflict(evidence)


def _has_diverged(earlier: Startup, latest: Mapping[str, Startup]) -> bool:
    """Return whether a node has started without those of the latest generation, and they never rejoined it.

    Each side then counts its own generations, so the higher number need not have the later writes.
    """
    roster = earlier.roster
    if roster is None or roster.start != earlier.start:
        return False
    records = [each for each in roster.nodes if each.node in latest]
    if any(each.standing == "member" for each in records):
        return False
    for given_up in records:
        own = latest[given_up.node].roster
        record = None if own is None else own.get(given_up.node)
        if record is not None and record.has_returned and not given_up.has_returned:
            return False
    return bool(records)


def _founding_conflict(evidence: Evidence) -> Verdict | None:
    """Refuse to found an empty cluster in the place of an earlier one."""
    records = [record for each in evidence.states.values() for record in each.listed.values()]
    storages = {each.node for each in (*records, *evidence.members("storage")) if each.role == "storage"}
    if absent := sorted(storages.intersection(evidence.given_up).difference(evidence.states), key=name_order):
        return Verdict(
            Action.REFUSE,
            f"cannot start without {', '.join(absent)}: no other node has stored data",
            "check data_dir on each host, or start every node",
        )
    if recorders := ", ".join(node for node, each in evidence.states.items() if each.layout is not None):
        return Verdict(
            Action.REFUSE,
            f"{recorders} took part in an earlier start, but no storage node has data",
            f"mount the data directory of {', '.join(evidence.storages)}, or, to found an empty cluster, "
            f"delete that of {recorders} too",
        )
    return None


# The rows.


def _from_memory(evidence: Evidence, findings: Findings) -> Verdict:
    """A running member has every acknowledged write, so only a range without one is lost."""
    uncovered = [each for each in findings.parts if not each.holders]
    if not uncovered:
        return Verdict(Action.START)
    reason = f"no storage node holds {_describe(uncovered)}"
    if evidence.accepts_loss:
        return Verdict(Action.START, reason, may_lose=True)
    return Verdict(Action.REFUSE, reason, "use --force to recover the rest")


def _from_logs(evidence: Evidence, findings: Findings, proof: Proof) -> Verdict:
    doubts = proof.doubts
    absent = {node for node, each in doubts.items() if each.kind == "absent" and node not in evidence.excused}
    unproven = [each for each in findings.parts if not proof.is_complete(each)]
    uncovered = [each for each in unproven if not each.holders]
    is_accepted = not absent and not uncovered and _is_accepted(evidence, doubts)
    # A node that only the logs name has no place in the next roster, so it cannot be spared.
    awaited = absent.difference(evidence.required) | absent.intersection(findings.indispensable)
    if unproven and not is_accepted:
        awaited.update(evidence.required)
    if awaited:
        return _wait_for(awaited, evidence)
    if uncovered:
        return _refuse_uncovered(uncovered, doubts)
    if unproven and not is_accepted:
        return _refuse_unproven(unproven, doubts, evidence)
    if findings.indispensable:
        node = findings.indispensable[0]
        fault = evidence.states[node].disk_fault
        return Verdict(Action.REFUSE, f"{node} has the last replica of some rows, but {fault}")
    if unproven:
        return Verdict(Action.START, _describe_loss(unproven, doubts), may_lose=True)
    if doubts:
        return Verdict(Action.START, f"{_causes(doubts)}; the others hold every acknowledged write")
    return Verdict(Action.START)


def _is_accepted(evidence: Evidence, doubts: Mapping[str, Doubt]) -> bool:
    """Return whether an operator accepts a loss. An empty directory may only be an unmounted volume."""
    if evidence.accepts_loss:
        return True
    unnamed = [each for node, each in doubts.items() if node not in evidence.given_up]
    return len(unnamed) < len(doubts) and all(each.kind in ("short", "damaged") for each in unnamed)


def _refuse_uncovered(parts: Sequence[Part], doubts: Mapping[str, Doubt]) -> Verdict:
    backup = "restore a backup into a new cluster"
    if absent := [node for node, each in doubts.items() if each.kind == "absent"]:
        return Verdict(
            Action.REFUSE,
            f"cannot start without {', '.join(absent)}: the other nodes do not cover every key range",
            f"start {' or '.join(doubts)} with its data directory, on any host, or {backup}",
        )
    return Verdict(
        Action.REFUSE,
        f"{_describe(parts)} has no replica left: {_causes(doubts)}",
        f"mount every data directory or put the complete files back, and start again, or {backup}",
    )


def _refuse_unproven(parts: Sequence[Part], doubts: Mapping[str, Doubt], evidence: Evidence) -> Verdict:
    options = "--accept-loss"
    if named := {node for node, each in doubts.items() if each.kind == "absent"} | evidence.given_up:
        options += f" --without {','.join(sorted(named, key=name_order))}"
    return Verdict(
        Action.REFUSE,
        f"{_causes(doubts)}; the complete files may hold later writes to {_describe(parts)}",
        "mount every data directory or put those files back, and start again; or give those writes up by "
        f"starting one host with: crescando up {options}",
    )


def _describe_loss(parts: Sequence[Part], doubts: Mapping[str, Doubt]) -> str:
    by_source: dict[tuple[str, int], list[Part]] = {}
    for each in parts:
        best = each.holders[0]
        by_source.setdefault((best.node, best.end.position), []).append(each)
    losses = [
        f"to {_describe(each)} after position {position}, where the log of {node} ends"
        for (node, position), each in sorted(by_source.items())
    ]
    return f"{_causes(doubts)}; acknowledged writes may be lost: those {', and '.join(losses)}"


def _causes(doubts: Mapping[str, Doubt]) -> str:
    return "; ".join(each.description for each in doubts.values()) or "the last owners of some rows lack them"


def _describe(parts: Iterable[Part]) -> str:
    return describe_data([ReplicaSet(each.key_range, (), 0, each.table) for each in parts])
