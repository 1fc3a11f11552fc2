"""The encodings, the annotators and the purging buffer, against the relations that they must express."""

import random

import pytest
from crescando_groups.contract import Message
from crescando_groups.semantic import (
    Bitmap,
    Enumeration,
    ItemAnnotator,
    ItemTag,
    OperationAnnotator,
    OperationObserver,
    ReplicaAnnotator,
    SemanticCausal,
    SemanticReliable,
)
from crescando_groups.semantic.buffer import PurgingBuffer
from crescando_groups.semantic.encodings import is_obsoleted
from crescando_groups.testing import Simulation
from crescando_groups.topology import Topology

from crescando.errors import SpecError


def instance(protocol=SemanticReliable):
    return Simulation(Topology({"g": ["a", "b"]}), protocol).members["a"].protocol


def annotated(annotations):
    annotate = instance().annotate
    return [Message("a", n, ("g",), b"", annotate(n, each)) for n, each in enumerate(annotations, 1)]


def pairs(messages):
    return {(x.number, y.number) for x in messages for y in messages if is_obsoleted(x, y)}


@pytest.mark.parametrize(
    "annotations",
    [
        ["x", b"y", b"x", ItemTag(b"x"), "y"],
        [Enumeration(tuple(("a", n) for n in each)) for each in ((), (), (1,), (1, 3), (2,))],
        [Bitmap(bits) for bits in (0, 0, 0b10, 0b101, 0b100)],
    ],
)
def test_each_encoding_expresses_the_running_example(annotations):
    messages, buffer, held = annotated(annotations), PurgingBuffer(), []
    assert pairs(messages) == {(1, 3), (1, 4), (3, 4), (2, 5)}
    for message in messages:
        buffer.append(message)
        buffer.purge(message)
        held.append([each.number for each in buffer])
    assert held == [[1], [1, 2], [2, 3], [2, 4], [4, 5]]  # Figure 3.5.


def test_a_late_purge_spares_newer_messages_and_other_senders():
    buffer, messages = PurgingBuffer(), annotated("xxx")
    for message in (Message("b", 1, ("g",), b"", messages[0].annotation), *messages):
        buffer.append(message)
    assert buffer.purge(messages[1]) == [messages[0]]
    assert [buffer.pop().id for _ in range(3)] == [("b", 1), ("a", 2), ("a", 3)]
    assert not buffer._tagged


@pytest.mark.parametrize("horizon", [1, 5, 64])
def test_the_item_annotator_is_exact_within_its_horizon(horizon):
    rng, annotator = random.Random(horizon), ItemAnnotator(horizon)
    items = [rng.choice([None, 0, 0, rng.randrange(90)]) for _ in range(120)]
    messages = annotated(None if item is None else annotator.update(item) for item in items)
    assert pairs(messages) == {
        (i, j)
        for i, x in enumerate(items, 1)
        for j, y in enumerate(items, 1)
        if x == y and x is not None and 0 < j - i <= horizon
    }
    assert len(annotator._latest) <= horizon


@pytest.mark.parametrize("horizon", [1, 5, 64])
def test_commits_mark_exactly_the_right_messages(horizon):
    """Figure 3.8's extra shift, or Figure 6.1's missing one for unannotated messages, would fail this."""
    rng, annotator = random.Random(horizon), OperationAnnotator(horizon)
    steps = [rng.choice([None, "commit", "commit", *"wxyz"]) for _ in range(120)]
    messages = annotated(x and (annotator.commit() if x == "commit" else annotator.update(x)) for x in steps)
    assert pairs(messages) == {
        (i, j)
        for i, x in enumerate(steps, 1)
        for j, y in enumerate(steps, 1)
        if x and y == "commit" and 0 < j - i <= horizon and x in steps[i:j]
    }


def test_an_observer_that_skips_messages_sees_only_complete_operations():
    rng, annotator, observer, buffer = (
        random.Random(1),
        OperationAnnotator(16),
        OperationObserver(),
        PurgingBuffer(),
    )
    steps, states, state = [], {}, {}
    for value in range(150):
        changes = dict.fromkeys(rng.sample("wxyz", rng.randint(1, 3)), value)
        steps += [*changes.items(), None]
        states[len(steps)] = state = state | changes
    steps.append(("x", "unfinished"))
    n_commits = 0
    for message in annotated(annotator.update(x[0]) if x else annotator.commit() for x in steps):
        buffer.purge(message)
        buffer.append(message)
        while buffer and (rng.random() < 0.3 or message.number == len(steps)):
            if step := steps[(number := buffer.pop().number) - 1]:
                observer.update(*step)
            else:
                observer.commit()
                n_commits += 1
                assert observer.state == states[number]
    observer.abort()
    observer.commit()
    assert observer.state == state
    assert 5 < n_commits < 100


def test_an_update_that_was_read_never_becomes_obsolete():
    annotator = ReplicaAnnotator()
    annotator.on_update("x", ("a", 1))
    annotator.on_update("x", ("b", 1))
    annotator.on_read("x")
    annotator.on_update("y", ("b", 2))
    annotator.on_update("x", ("a", 2))
    annotator.on_update("x", ("a", 3))
    assert annotator.overwritten() == Enumeration((("a", 1), ("a", 2)))


@pytest.mark.parametrize(
    ("protocol", "obsoletes", "error"),
    [
        (SemanticReliable, 7, "cannot be of type int"),
        (SemanticReliable, Bitmap(-1), "not a valid Bitmap"),
        (SemanticReliable, Bitmap(1 << 64), "not a valid Bitmap"),
        (SemanticReliable, Enumeration((1, 2)), "not a valid Enumeration"),
        (SemanticReliable, Enumeration((("a", 3),)), "does not precede"),
        (SemanticReliable, Enumeration((("b", 1),)), "use 'semantic-causal'"),
        (SemanticCausal, Enumeration((("b", 1),)), "does not precede"),
        pytest.param(SemanticReliable, bytes(1 << 17), "above the limit", id="long"),
    ],
)
def test_invalid_annotations(protocol, obsoletes, error):
    with pytest.raises(SpecError, match=error):
        instance(protocol).annotate(3, obsoletes)


@pytest.mark.parametrize("value", [0, "8", None])
def test_invalid_limits(value):
    with pytest.raises(SpecError, match="horizon"):
        ItemAnnotator(value)
    with pytest.raises(SpecError, match="buffer"):
        instance(lambda context: SemanticReliable(context, buffer=value))
