"""The consensus plug-in ``multipaxos``: its factory and its wire messages."""

from collections.abc import Callable
from functools import partial
from typing import Any

from crescando.consensus.multipaxos import messages as m
from crescando.consensus.multipaxos.replica import Replica
from crescando.consensus.plugin import ConsensusContext, Payloads
from crescando.process import Declaration

_Convert = Callable[[Any], Any]


class MultiPaxos(Replica[Any]):
    """A Multi-Paxos member with every optional capability."""

    def __init__(self, context: ConsensusContext) -> None:
        super().__init__(
            context.me,
            context.membership,
            context.timing,
            context.rng,
            epoch=context.epoch,
            learned=context.learned,
        )

    @property
    def trimmed(self) -> int:
        """The last instance whose value is discarded; a member that has not learned it needs a snapshot."""
        return self.learner.trimmed

    @staticmethod
    def messages(payloads: Payloads) -> list[Declaration]:
        """Declare the messages between members."""

        def with_values(
            kind: Any, convert: Callable[..., Any], sender: _Convert | None = None
        ) -> Declaration:
            pack, unpack = partial(convert, payloads.pack), partial(convert, payloads.unpack)
            return Declaration(
                kind[payloads.value], sender=sender, form=kind[payloads.packed], pack=pack, unpack=unpack
            )

        snapshot: Any = m.Snapshot
        plain = (
            m.Accepted,
            m.PreVote,
            m.PreVoteReply,
            m.Fetch,
            m.HeartbeatReply,
            m.Nack,
            m.HandOver,
            m.JoinRequest,
            m.JoinReply,
            m.Removed,
        )
        return [
            with_values(m.Accept, _accept, _proposer),
            with_values(m.Decided, _decided),
            with_values(m.Promise, _promise),
            Declaration(m.Heartbeat, sender=_proposer),
            Declaration(m.Prepare, sender=_proposer),
            Declaration(snapshot[payloads.snapshot]),
            *map(Declaration, plain),
        ]


def _proposer(message: Any) -> Any:
    return message.ballot.node


def _accept(convert: _Convert, message: m.Accept[Any]) -> m.Accept[Any]:
    return m.Accept(message.ballot, message.instance, convert(message.value), message.chosen)


def _decided(convert: _Convert, message: m.Decided[Any]) -> m.Decided[Any]:
    return m.Decided(message.first, tuple(map(convert, message.values)), message.learned)


def _promise(convert: _Convert, message: m.Promise[Any]) -> m.Promise[Any]:
    votes = tuple(m.Vote(v.instance, v.ballot, convert(v.value), v.is_chosen) for v in message.votes)
    return m.Promise(message.ballot, votes, message.learned, message.trimmed)
