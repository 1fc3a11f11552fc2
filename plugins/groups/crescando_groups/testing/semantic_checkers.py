"""Checks a run against the properties of PE02 chapter 4. Each checker yields its violations.

A member *covers* a message if it delivers that message or one that makes it obsolete, even indirectly. The
liveness checkers together ensure that only obsolete messages are omitted.
"""

from collections.abc import Iterable, Iterator
from itertools import combinations

from crescando_groups.contract import Message, MessageId, View
from crescando_groups.semantic.encodings import is_obsoleted
from crescando_groups.testing.checkers import Checker, History


def _covered(history: History, delivered: Iterable[Message]) -> set[MessageId]:
    covered = {message.id for message in delivered}
    replacements: list[Message] = []
    for message in reversed(history.sent.values()):  # A replacement is always sent later.
        if message.id in covered or any(is_obsoleted(message, newer) for newer in reversed(replacements)):
            covered.add(message.id)
            if message.annotation:
                replacements.append(message)
    return covered


def _omissions(history: History, member: str, required: set[MessageId]) -> Iterator[str]:
    for missing in sorted(required - _covered(history, history.delivered[member])):
        yield f"{member} delivered neither {missing} nor a replacement"


def _predecessors(history: History, is_causal: bool) -> dict[MessageId, frozenset[MessageId]]:
    past: dict[str, set[MessageId]] = {member: set() for member in history.topology.members}
    before: dict[MessageId, frozenset[MessageId]] = {}
    for _, member, is_send, item in history.events:
        if isinstance(item, Message) and is_send:
            before[item.id] = frozenset(past[member])
            past[member].add(item.id)
        elif isinstance(item, Message) and is_causal:
            past[member] |= {item.id, *before.get(item.id, ())}
    return before


def _inversions(history: History, is_causal: bool) -> Iterator[str]:
    before = _predecessors(history, is_causal)
    for member, messages in history.delivered.items():
        passed: set[MessageId] = set()
        for message in messages:
            if message.id in passed:
                yield f"{member} delivered {message.id} after a later message"
            passed.update(before.get(message.id, ()))


def _gaps(history: History, is_causal: bool) -> Iterator[str]:
    before = _predecessors(history, is_causal)
    for member in history.correct:
        yield from _omissions(history, member, {x for y in history.ids[member] for x in before.get(y, ())})


def _everywhere(history: History, required: set[MessageId]) -> Iterator[str]:
    for member in history.correct:
        yield from _omissions(history, member, required)


def semantic_validity(history: History) -> Iterator[str]:
    """Correct members cover every message of a correct member."""
    return _everywhere(history, {each for each in history.sent if each[0] in history.correct})


def semantic_agreement(history: History) -> Iterator[str]:
    """Correct members cover every message that a correct member delivered."""
    return _everywhere(history, {each for member in history.correct for each in history.ids[member]})


def semantic_uniform(history: History) -> Iterator[str]:
    """Correct members cover every message that any member delivered."""
    return _everywhere(history, {each for ids in history.ids.values() for each in ids})


def semantic_fifo(history: History) -> Iterator[str]:
    """No member delivers a message after a later one of the same sender."""
    return _inversions(history, False)


def semantic_fifo_complete(history: History) -> Iterator[str]:
    """A correct member that delivers a message covers the sender's earlier ones."""
    return _gaps(history, False)


def semantic_causal(history: History) -> Iterator[str]:
    """No member delivers a message after one that it happened before."""
    return _inversions(history, True)


def semantic_causal_complete(history: History) -> Iterator[str]:
    """A correct member that delivers a message covers all that happened before it."""
    return _gaps(history, True)


def semantic_total(history: History) -> Iterator[str]:
    """Any two members deliver their common messages in the same order."""
    for a, b in combinations(history.topology.members, 2):
        ours, theirs = (
            [x.id for x in history.delivered[p] if x.id in history.ids[q]] for p, q in ((a, b), (b, a))
        )
        if differing := [(x, y) for x, y in zip(ours, theirs, strict=False) if x != y]:
            yield f"{a} delivered {differing[0][0]} where {b} delivered {differing[0][1]}"


def view_synchrony(history: History) -> Iterator[str]:
    """Members agree on the views and deliver each message in the view in which it was sent.

    Before it installs a view, each of its members covers what any of them delivered in the previous view,
    and the same senders' earlier messages of that view.
    """
    current = dict.fromkeys(history.topology.members, 0)
    views: dict[int, View] = {}
    sent_in: dict[MessageId, int] = {}
    delivered: dict[str, list[Message]] = {member: [] for member in current}
    closed: dict[int, dict[str, list[Message]]] = {}
    for _, member, is_send, item in history.events:
        if isinstance(item, View):
            if views.setdefault(item.number, item) != item or item.number != current[member] + 1:
                yield f"{member} installed {item} after view {current[member]}, against {views[item.number]}"
            if member in item.members:
                closed.setdefault(current[member], {})[member] = delivered[member]
            current[member], delivered[member] = item.number, []
        elif is_send:
            sent_in[item.id] = current[member]
        else:
            delivered[member].append(item)
            if sent_in.get(item.id) != current[member]:
                yield f"{member} delivered {item.id} in view {current[member]}, in which it was not sent"
    before = _predecessors(history, False)
    for number, by_member in closed.items():
        ids = {message.id for messages in by_member.values() for message in messages}
        ids |= {x for y in ids for x in before.get(y, ()) if sent_in[x] == number}
        for member, messages in by_member.items():
            for missing in sorted(ids - _covered(history, messages)):
                yield f"{member} left view {number} without {missing} or a replacement"


SAFETY: dict[str, Checker] = {
    x.__name__: x for x in (semantic_fifo, semantic_causal, semantic_total, view_synchrony)
}
LIVENESS: dict[str, Checker] = {
    x.__name__: x
    for x in (
        semantic_validity,
        semantic_agreement,
        semantic_uniform,
        semantic_fifo_complete,
        semantic_causal_complete,
    )
}
