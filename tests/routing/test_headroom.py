"""Only growing writes to a process without room are refused, singly and in batches alike."""

import random

import pytest

from crescando.routing.base import Refusal, destset
from crescando.routing.batch import GROWS, Message, submission
from crescando.routing.control import CreateTable, Suspect, encode_message
from crescando.routing.headroom import ReportHeadroom
from crescando.routing.rubberband.config import Rubberband
from crescando.types import KeyRange, MessageKind, ProcessId
from tests.cluster.stores import COUNTERS

STORAGES = FULL, SHORT, *_ = [ProcessId("storage", f"s{n}", 1) for n in range(5)]
CLIENT, SUPER = ProcessId("client", "c", 1), ProcessId("super", "u", 1)


def order(sender, body):
    return Message(sender, 2, MessageKind.CONFIG, -1, (), 0, encode_message(body))


EMPTY = Rubberband.genesis(storages=STORAGES, replication=2, supers=[SUPER], clients=[CLIENT])
ROOMY = EMPTY.apply(order(CLIENT, CreateTable(COUNTERS)))
TIGHT = ROOMY.apply(order(FULL, ReportHeadroom(0))).apply(order(SHORT, ReportHeadroom(4)))


def test_refusals():
    rng, messages = random.Random(1), []
    for number in range(1, 400):
        kind, at = rng.choice((MessageKind.READ, MessageKind.WRITE)), rng.getrandbits(64)
        offset, payload = rng.choice((0, GROWS)) + number, bytes(rng.choice((4, 5)))
        messages.append(
            Message(CLIENT, number, kind, ROOMY.tables[0].id, (KeyRange(at, at),), offset, payload)
        )
    routes = TIGHT.route(submission(messages), 3, len(messages))
    for message, group in zip(messages[3:], routes.group, strict=True):
        owners, single, batched = ROOMY.destset(message), destset(TIGHT, message), routes.routes[group]
        grows = message.kind is MessageKind.WRITE and message.replica_offset >= GROWS
        if grows and (FULL in owners or (SHORT in owners and len(message.payload) == 5)):
            assert single.reason == batched.reason
        else:
            assert single == batched == owners


def test_a_report_holds_until_it_is_withdrawn_or_its_sender_fails():
    assert Rubberband.decode(TIGHT.encode()).headroom.full == (FULL,)
    for message in (order(FULL, ReportHeadroom(None)), order(SUPER, Suspect(FULL))):
        assert TIGHT.apply(message).headroom.limits == ((SHORT, 4),)
    with pytest.raises(Refusal, match="not a storage process"):
        ROOMY.destset(order(CLIENT, ReportHeadroom(0)))
