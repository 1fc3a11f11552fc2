"""Totally ordered broadcast in which slow readers skip obsolete messages (PE02 section 4.6)."""

from crescando_groups.context import Context
from crescando_groups.contract import Message
from crescando_groups.log import Log
from crescando_groups.semantic.flow import SemanticMulticast
from crescando_groups.semantic.reliable import SemanticCausal


class SemanticTotal(SemanticMulticast):
    """Orders messages in a log among all members, and purges those that are ordered but unread.

    The log also disseminates the messages, whereas PE02 runs consensus on top of `SemanticReliable`.
    """

    name = "semantic-total"
    guarantees = SemanticCausal.guarantees | {"semantic_uniform", "semantic_total"}
    relates_senders = True

    def __init__(self, context: Context, **options: int) -> None:
        super().__init__(context, **options)
        self._log: Log[Message] = Log(context, "log", self._members, Message, self._on_decided)

    def send(self, message: Message) -> None:
        """Submit a message to the log."""
        self._n_sent = message.number
        self._log.submit(message)

    def _on_decided(self, messages: list[Message]) -> None:
        for message in messages:
            self._accept(message)
            self._enqueue(message)
