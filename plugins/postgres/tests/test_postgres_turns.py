"""Connections that are ready together run their statements before any reply is written."""

import asyncio

import pytest
from crescando_postgres import turns


class Client:
    is_waiting = True

    def __init__(self, name, shared, events):
        self.name, self.shared, self.events = name, shared, events

    def resume(self):
        self.events.append(f"run {self.name}")
        self.shared.reply(self)

    def flush(self):
        self.events.append(f"write {self.name}")


@pytest.mark.parametrize(
    ("held_s", "expected"),
    [(60, ["run a", "run b", "write a", "write b"]), (-1, ["run a", "write a", "run b", "write b"])],
)
def test_replies_wait_for_the_turn_within_a_limit(monkeypatch, held_s, expected):
    async def serve():
        shared, events = turns.Turns(), []
        clients = [Client(name, shared, events) for name in "ab"]
        for each in clients:
            shared.received(each)
        await asyncio.sleep(0)
        assert events == expected
        shared.received(clients[1])
        assert events[4:] == ["run b", "write b"], "a client that is alone does not wait"

    monkeypatch.setattr(turns, "HELD_S", held_s)
    asyncio.run(serve())


def test_input_is_served_between_statements_of_new_shapes():
    async def serve():
        shared, events = turns.Turns(), []

        async def plan(name):
            await shared.after_others()
            events.append(f"plan {name}")
            shared.received(Client(f"after {name}", shared, events))

        await asyncio.gather(plan("a"), plan("b"))
        assert events[:4] == ["plan a", "run after a", "write after a", "plan b"]

    asyncio.run(serve())
