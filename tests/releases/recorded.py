"""A recorded log, which any release can read, and a writer that appends messages to it."""

import pickle
from dataclasses import dataclass, field

import msgspec

from crescando.compute.statement.shape import Kind, encode_call, encode_parameters, encode_shapes
from crescando.roles.protocol import codec
from crescando.routing.batch import Message, submission
from crescando.routing.control import encode_message
from crescando.routing.ecast.messages import InstanceBatch
from crescando.routing.ecast.mseq import MSeq
from crescando.routing.ecast.wire import PackedBatch, pack_batch, unpack_batch
from crescando.routing.store import decode_config
from crescando.types import FULL_RING, MessageKind

_BATCHES = msgspec.msgpack.Decoder(PackedBatch, ext_hook=codec._decode_array)


@dataclass
class Log:
    """The encoded first Config, the consensus instances as they are sent, and the data of load chunks."""

    genesis: bytes
    instances: list[tuple[int, bytes]] = field(default_factory=list)
    chunks: dict[bytes, bytes] = field(default_factory=dict)

    def append(self, instance, batch):
        self.instances.append((instance, codec.encode_any(pack_batch(batch))))

    def batches(self):
        """Yield the number and the `InstanceBatch` of each instance."""
        for instance, encoded in self.instances:
            yield instance, unpack_batch(_BATCHES.decode(encoded))

    def save(self, path):
        path.write_bytes(pickle.dumps(vars(self)))

    @classmethod
    def load(cls, path):
        return cls(**pickle.loads(path.read_bytes()))


class LogWriter:
    """Appends one instance per call to a log, and follows its Config."""

    def __init__(self, log):
        self.log = log
        self._mseq = MSeq(decode_config(log.genesis))
        for instance, batch in log.batches():
            self._mseq.learn(instance, batch)

    @property
    def config(self):
        return self._mseq.config

    def next_number(self, sender):
        return self._mseq.learned_of(sender) + 1

    def append(self, messages, shared=b""):
        instance = self.log.instances[-1][0] + 1 if self.log.instances else 1
        batch = InstanceBatch((submission(messages, shared=shared),))
        self.log.append(instance, batch)
        self._mseq.learn(instance, batch)

    def configure(self, sender, body):
        """Append a configuration message, and return its number."""
        number = self.next_number(sender)
        self.append([Message(sender, number, MessageKind.CONFIG, -1, (), 0, encode_message(body))])
        return number

    def execute(self, sender, shape, *parameter_sets):
        """Append a batch of one statement that concerns all rows."""
        kind = MessageKind.READ if shape.kind is Kind.READ else MessageKind.WRITE
        payloads = (encode_call(0, encode_parameters(shape, each)) for each in parameter_sets)
        messages = [
            Message(sender, number, kind, shape.table, (FULL_RING,), 0, payload)
            for number, payload in enumerate(payloads, self.next_number(sender))
        ]
        self.append(messages, encode_shapes((shape.encode(),)))
