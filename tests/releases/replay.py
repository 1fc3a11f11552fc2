"""Replay logs on the routers' state and on real storage cores, and describe the outcome of each entry.

``python -m tests.releases.replay NAME.log...`` writes the outcomes of each log to ``NAME.outcomes``. They
consist of built-in values, so that another release can compare them with its own.

An entry is a configuration message, or the consecutive data messages of one submission. After each, the
storage cores run until they are idle, and exchange range transfers without delay. What they submit is part of
the outcome, but does not enter the log, which already has the recorded messages.
"""

import pickle
import sys
from enum import Enum
from hashlib import blake2b
from pathlib import Path

import msgspec
import numpy as np

from crescando.compute.statement.shape import Apply, Column, Shape, decode_call, decode_shapes
from crescando.engine.base import Results
from crescando.engine.scan.engine import ScanEngine
from crescando.engine.validate import terms_of
from crescando.roles.protocol import codec
from crescando.roles.protocol.loads import ORDERED_CHUNK, ChunkData, decode_chunk
from crescando.roles.protocol.messages import Attach
from crescando.roles.storage.core import Storage
from crescando.routing.base import Refusal
from crescando.routing.batch import gather
from crescando.routing.control import ReportDigests, decode_control
from crescando.routing.ecast.mseq import MSeq
from crescando.routing.store import decode_config
from crescando.types import MessageKind, position
from tests.releases.recorded import Log
from tests.roles.stage import ScriptedMulticast

HASH_SEED = 7
TURNS_MAX = 10_000
DESCRIPTION_MAX = 400


class _Multicast(ScriptedMulticast):
    def lift_credit(self, lift):
        """The replay has no flow control."""


class _Replica:
    """A storage core and its engine. The clock stands still, so no lease expires."""

    def __init__(self, me, config, config_type):
        self.multicast = _Multicast()
        self.core = Storage(me, multicast=self.multicast, config=config, config_type=config_type)
        self.engine = ScanEngine()
        self.engine.set_ranges(config.owned_arcs(me) if config else ())
        self._clients = set()
        self._report = None
        self._rows = None
        self.core.on_start(0.0)

    def deliver(self, delivery, chunks):
        if delivery.sender.role == "client" and delivery.sender not in self._clients:
            self._clients.add(delivery.sender)
            self.core.on_message(delivery.sender, Attach(), 0.0)
        for chunk in chunks:
            self.core.on_message(delivery.sender, chunk, 0.0)
        self.multicast.events.append(delivery)
        self.multicast.delivered = int(delivery.position[-1])

    def turn(self):
        """Run one turn and its work; return the output, and whether another turn is due."""
        output = self.core.flush(0.0)
        work = [each for each in (output.execute, output.background) if each is not None]
        for each in work:
            self.core.on_executed(each.run(self.engine), 0.0)
            self._rows = None
        return output, bool(work) or output.wake_at_s == 0.0

    def submitted(self):
        """Return the messages that the core has submitted since the last call."""
        batches, self.multicast.submitted, bodies = self.multicast.submitted, [], []
        for payload in (batch.payload_of(index) for batch in batches for index in range(len(batch))):
            body = decode_control(payload) or msgspec.msgpack.decode(payload)
            if isinstance(body, ReportDigests):
                # During an upgrade, a draft precedes the report; see `digests.Rehearsal`. They count as one.
                body = msgspec.structs.replace(body, comparison=abs(body.comparison))
                if body == self._report:
                    continue
                self._report = body
            bodies.append(plain(body))
        return bodies

    def rows(self):
        """Return the count and the hash of `verify` for each table with rows."""
        if self._rows is None:
            self._rows = self._hashed_rows()
        return self._rows

    def _hashed_rows(self):
        if not (self.core.follower.is_joined and self.core.held):
            return []
        image, totals = self.engine.image(self.core.held), {}
        for table, hashes in image.hashes(HASH_SEED):
            n_rows, total = totals.get(table, (0, 0))
            totals[table] = n_rows + len(hashes), (total + int(hashes.sum())) % 2**64
        image.close()
        return sorted(totals.items())


class _Replay:
    def __init__(self, log):
        self._log = log
        config = decode_config(log.genesis)
        self._mseq = MSeq(config)
        self._replicas = {me: _Replica(me, config, type(config)) for me in sorted(config.storages)}

    def outcomes(self):
        yield {"entry": "the first Config", **_described_config(self._mseq.config)}
        for instance, batch in self._log.batches():
            learned = self._mseq.learn(instance, batch)
            following = [*(run.config for run in learned.runs[1:]), self._mseq.config]
            for run, after in zip(learned.runs, following, strict=False):
                yield self._outcome(instance, run, after)

    def _outcome(self, instance, run, after):
        routes = [run.routes.routes[group] for group in run.routes.group.tolist()]
        outcome = {
            "entry": f"instance {instance}, {_described_message(run.submission, run.start)}",
            "routes": [x.reason if isinstance(x, Refusal) else plain(sorted(x.items())) for x in routes],
        }
        if run.is_config:
            outcome |= _described_config(after)
        self._replicas = {me: each for me, each in self._replicas.items() if after.is_member(me)}
        if run.joined is not None and run.submission.sender.role == "storage":
            self._replicas[run.submission.sender] = _Replica(run.submission.sender, None, type(after))
        reached = [me for me in self._replicas if self._deliver(me, instance, run, routes)]
        outcome["replicas"] = {}
        for me, results in self._settle(reached).items():
            replica = self._replicas[me]
            described = {"results": results, "submitted": replica.submitted(), "rows": replica.rows()}
            outcome["replicas"][str(me)] = described
        return outcome

    def _deliver(self, me, instance, run, routes):
        """Pass a process the messages that are addressed to it; return whether there are any."""
        scopes = {n: x[me] for n, x in enumerate(routes, run.start) if not isinstance(x, Refusal) and me in x}
        if not scopes:
            return False
        selected, distinct = np.array(list(scopes)), tuple(dict.fromkeys(scopes.values()))
        codes = np.array([distinct.index(each) for each in scopes.values()])
        delivery = gather(run.submission, selected, codes, distinct, position(instance, run.base) + selected)
        if me == delivery.sender and run.joined is not None:
            delivery = msgspec.structs.replace(delivery, config=run.joined.encode())
        self._replicas[me].deliver(delivery, self._chunks(run.submission.message(n) for n in scopes))
        return True

    def _chunks(self, messages):
        for message in messages:
            if (
                message.kind is MessageKind.WRITE
                and (call := decode_call(message.payload)).shape == ORDERED_CHUNK
            ):
                digest = decode_chunk(call.parameters).digest
                yield ChunkData(digest, self._log.chunks[digest])

    def _settle(self, reached):
        """Run the replicas until all are idle; return the results of each that has run."""
        due, results = set(reached), {}
        for _ in range(TURNS_MAX):
            if not due:
                return results
            turns = {me: self._replicas[me].turn() for me in sorted(due)}
            due = {me for me, (_, has_more) in turns.items() if has_more}
            for me, (output, _) in turns.items():
                due |= self._communicate(me, output)
                sent = (message for _, message in output.send if isinstance(message, Results))
                results.setdefault(me, []).extend(x for each in sent for x in _described_results(each))
        raise RuntimeError(f"the storage cores are still busy after {TURNS_MAX} turns")

    def _communicate(self, me, output):
        """Carry out a turn's actions between storage processes, and return those that have new input."""
        cores, woken = {process: each.core for process, each in self._replicas.items()}, set()
        for peer in filter(cores.__contains__, output.reset):
            cores[me].on_disconnected(peer, 0.0)
            cores[peer].on_disconnected(me, 0.0)
            woken |= {me, peer}
        for peer in filter(cores.__contains__, output.connect):
            cores[me].on_connected(peer, 0.0)
            cores[peer].on_connected(me, 0.0)
            woken |= {me, peer}
        for peer, message in output.send:
            if peer in cores:
                cores[peer].on_message(me, codec.decode(codec.encode(message)), 0.0)
                woken.add(peer)
        return woken


def _described_message(submission, index):
    message = submission.message(index)
    if message.kind is MessageKind.CONFIG:
        content = decode_control(message.payload) or message.payload
    else:
        shapes = decode_shapes(submission.shared) if submission.shared else ()
        calls = (each for each in decode_call(message.payload).steps if each.shape >= 0)
        content = [_described_shape(Shape.decode(shapes[each.shape])) for each in calls]
    return f"message {message.number} of {message.sender}: {content}"[:DESCRIPTION_MAX]


def _described_shape(shape):
    operators = " ".join(sorted(set().union(*map(_operators_of, terms_of(shape)))))
    return f"{type(shape).__name__} {shape.kind.value} of table {shape.table} with operators ({operators})"


def _operators_of(term):
    return {term.op}.union(*map(_operators_of, term.args)) if isinstance(term, Apply) else set()


def _described_config(config):
    encoded = config.encode()
    return {"Config digest": config.digest().hex(), "Config encoding": blake2b(encoded).hexdigest()[:32]}


def _described_results(results):
    """Describe writes, failures and the rows of reads. Partial aggregates have no canonical form."""
    described = [plain(report) for written in results.written for report in written.reports()]
    described += map(plain, results.failed)
    for page in results.rows:
        rows = list(zip(*map(plain, page.columns), strict=True))
        for index, number in enumerate(page.number.tolist()):
            own = rows[page.offsets[index] : page.offsets[index + 1]]
            described.append({"number": number, "rows": sorted(own, key=repr)})
    return described


def plain(value):
    """Convert a message to built-in values. A struct becomes a dictionary, and a float its exact string."""
    match value:
        case Column():
            return plain(value.to_list())
        case msgspec.Struct():
            return {"type": value.__struct_config__.tag} | {
                name: plain(getattr(value, name)) for name in value.__struct_fields__
            }
        case np.ndarray():
            return plain(value.tolist())
        case tuple() | list():
            return [plain(each) for each in value]
        case Enum():
            return value.value
        case float():
            return repr(value)
    return value


def replay(log):
    """Yield the outcome of each entry of a log."""
    return _Replay(log).outcomes()


def first_difference(earlier, later):
    """Describe the first entry whose outcomes differ between two releases; return None if there is none."""
    for old, new in zip(earlier, later, strict=True):
        if difference := _difference(old, new | {"entry": old["entry"]}, "outcome"):
            return f"{difference}\nafter {old['entry']}"
    return None


def _difference(old, new, path):
    if isinstance(old, dict) and isinstance(new, dict):
        # The earlier release ignores appended fields, and the frozen schema decides which are permitted.
        names = old.keys() if "type" in old else dict.fromkeys([*old, *new])
        parts = [(old.get(name), new.get(name), f"{path}[{name!r}]") for name in names]
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        parts = [(*pair, f"{path}[{index}]") for index, pair in enumerate(zip(old, new, strict=True))]
    else:
        return None if old == new else f"{path} was {old!r}, but is {new!r}"
    return next(filter(None, (_difference(*each) for each in parts)), None)


if __name__ == "__main__":
    for path in map(Path, sys.argv[1:]):
        path.with_suffix(".outcomes").write_bytes(pickle.dumps(list(replay(Log.load(path)))))
