"""Determine what a replayed log covers: configuration messages, kinds of writes, and operators."""

from dataclasses import dataclass, field

import msgspec

from crescando.compute.statement.shape import (
    Apply,
    Kind,
    Shape,
    decode_call,
    decode_shapes,
    is_fork,
)
from crescando.roles.protocol.commits import CERTIFIED, decode_writes
from crescando.roles.protocol.loads import ORDERED_CHUNK
from crescando.routing.base import Refusal
from crescando.routing.control import BeginLoad, Publish, ReportDigests, decode_control
from crescando.routing.ecast.mseq import MSeq
from crescando.routing.store import decode_config
from crescando.types import MessageKind

WRITES = {
    *(
        f"{kind}{clause}"
        for kind in ("insert", "upsert", "update", "delete")
        for clause in ("", " returning")
    ),
    *("CopyShape", "MergeShape", "fork", "write batch", "commit", "commit with DDL", "chunk"),
    *(f"load {write}" for write in ("insert", "upsert", "update", "delete", "overwrite")),
}
"""The kinds of writes that `contents_of` distinguishes."""


@dataclass
class Contents:
    """The tags of the accepted and the refused configuration messages, and the accepted `WRITES`."""

    accepted: set = field(default_factory=set)
    refused: set = field(default_factory=set)
    writes: set = field(default_factory=set)


class _Tagged(msgspec.Struct, array_like=True):
    tag: str


def _runs(log):
    mseq = MSeq(decode_config(log.genesis))
    for instance, batch in log.batches():
        yield from mseq.learn(instance, batch).runs


def contents_of(log):
    """Return the `Contents` of a log."""
    contents = Contents()
    for run in _runs(log):
        for index, group in enumerate(run.routes.group.tolist(), run.start):
            message, is_refused = run.submission.message(index), isinstance(run.routes.routes[group], Refusal)
            if run.is_config:
                (contents.refused if is_refused else contents.accepted).add(_tag_of(message.payload))
            if not is_refused:
                contents.writes.update(_writes_of(message, run.submission.shared))
    return contents


def _tag_of(payload):
    try:
        return msgspec.msgpack.decode(payload, type=_Tagged).tag
    except msgspec.DecodeError:
        return None


def _writes_of(message, shared):
    if message.kind is MessageKind.CONFIG:
        match decode_control(message.payload):
            case BeginLoad(write=write):
                yield f"load {write}"
            case Publish(writes=writes) if writes:
                yield "commit with DDL"
                yield from (_kind_of(Shape.decode(shape)) for shape, _ in decode_writes(writes))
    elif message.kind is MessageKind.WRITE:
        call = decode_call(message.payload)
        if call.then or call.shape == ORDERED_CHUNK:
            yield {CERTIFIED: "commit", ORDERED_CHUNK: "chunk"}.get(call.shape, "write batch")
        shapes = (Shape.decode(decode_shapes(shared)[x.shape]) for x in call.steps if x.shape >= 0)
        yield from (_kind_of(each) for each in shapes if each.kind is not Kind.READ)


def _kind_of(shape):
    if type(shape) is not Shape:
        return "fork" if is_fork(shape) else type(shape).__name__
    return shape.kind.value + " returning" * bool(shape.returning)


def digest_reports(log):
    """Return the messages with which the replicas have answered comparisons, without drafts."""
    bodies = (decode_control(run.submission.payload_of(run.start)) for run in _runs(log) if run.is_config)
    return [each for each in bodies if isinstance(each, ReportDigests) and each.comparison > 0]


def operator_results(log, outcomes):
    """Return, for each operator in a log of `record_operators`, whether any call has yielded a value."""
    found = {}
    for run, outcome in zip(_runs(log), outcomes[1:], strict=True):
        if run.is_config:
            continue
        shape = Shape.decode(decode_shapes(run.submission.shared)[0])
        for term in (each.term for each in (*shape.assignments, *shape.projections)):
            if isinstance(term, Apply):
                values = (
                    value for each in outcome["replicas"].values() for value in _values(each["results"])
                )
                found[term.op] = found.get(term.op) or any(each is not None for each in values)
    return found


def _values(results):
    for result in results:
        yield from (value for _, value in result.get("rows", ()))
        for count in result.get("counts", ()):
            yield from count["returned"][1] if count["returned"] else ()
