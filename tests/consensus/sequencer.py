"""A minimal consensus plug-in: the first router leads for ever and commits what a majority has stored."""

import msgspec

from crescando.consensus import Ballot, BroadcastOutput, Declaration
from crescando.types import ProcessId


class Append[V](msgspec.Struct, frozen=True, array_like=True, tag="sequencer.append"):
    leader: ProcessId
    start: int
    values: tuple[V, ...]
    committed: int


class Stored(msgspec.Struct, frozen=True, array_like=True, tag="sequencer.stored"):
    count: int


class Sequencer:
    @staticmethod
    def messages(payloads):
        return [Declaration(Append[payloads.value], sender=lambda m: m.leader), Declaration(Stored)]

    def __init__(self, context, window=8):
        self.me, self.group, self.window = context.me, context.membership, window
        self.leader = self.group.members[0]
        self.ballot = Ballot(1, self.leader)
        self.learned = self.base = context.learned
        self.log, self.committed, self.send = [], 0, []
        self.stored = dict.fromkeys(self.group.members, 0)
        self.sent = {}  # Log length and commit count last sent to each connected peer.

    def can_propose(self):
        return self.me == self.leader and len(self.open_values()) < self.window

    def propose(self, value):
        self.log.append(value)
        return self.base + len(self.log)

    def open_values(self):
        return self.log[self.committed :] if self.me == self.leader else []

    def is_backed(self, now_s):
        return self.group.is_quorum({self.me, *self.sent})

    def on_connected(self, peer, now_s):
        self.sent[peer] = self.stored[peer], 0

    def on_disconnected(self, peer, now_s):
        self.sent.pop(peer, None)

    def on_message(self, peer, message, now_s):
        if isinstance(message, Append) and peer == self.leader and message.start <= len(self.log):
            self.log += message.values[len(self.log) - message.start :]
            self.committed = max(self.committed, message.committed)
            self.send.append((peer, Stored(len(self.log))))
        elif isinstance(message, Stored) and peer in self.stored:
            self.stored[peer] = max(self.stored[peer], message.count)

    def flush(self, now_s):
        send, self.send = self.send, []
        if self.me == self.leader:
            self.stored[self.me] = len(self.log)
            self.committed = sorted(self.stored.values())[-self.group.majority]
            for peer, (start, committed) in self.sent.items():
                if start < len(self.log) or committed < self.committed:
                    send.append((peer, Append(self.me, start, tuple(self.log[start:]), self.committed)))
                    self.sent[peer] = len(self.log), self.committed
        learned = list(enumerate(self.log[self.learned - self.base : self.committed], self.learned + 1))
        self.learned += len(learned)
        return BroadcastOutput(send=send, learned=learned)
