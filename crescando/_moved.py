"""Keep the module paths and names of earlier releases working.

It lists those that a release exported, documented or used in an example or plug-in, and those that pickles
contain. Private ones have no alias. Nothing is imported until an old path is used.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from operator import attrgetter
from types import ModuleType
from typing import Any

_PREFIX = "crescando."

_ANALYTIC = tuple(f"query.execute.analytic{each}" for each in ("", ".cancellation", ".query", ".scalars"))

MOVED: dict[str, tuple[str, ...]] = {
    "access": ("catalog.access",),
    "administration.questions": ("administration.queries",),
    "administration.wishes": ("administration.requests",),
    "backend": ("backend.loop_backend",),
    "cgroups": ("common.cgroups",),
    "client.alteration.views": ("query.view_changes",),
    "client.answer": ("client.data.answer",),
    "client.atomic": ("transactions.atomic",),
    "client.atomic.order": ("transactions.atomic.order",),
    "client.base": ("protocol.requests", "client.execution.backend", "client.futures.pending"),
    "client.batch": ("client.futures.pending",),
    "client.bind": ("expressions.binder.bind",),
    "client.block": ("protocol.result_block",),
    "client.data.constant": ("sql.constant",),
    "client.description": ("query.description",),
    "client.expression": ("expressions.expression",),
    "client.expressions": ("expressions",),
    "client.expressions.expression": ("expressions.expression",),
    "client.expressions.functions": ("expressions.functions",),
    "client.expressions.lexer": ("sql.lexer", "sql.lexicon", "sql.tokens"),
    "client.expressions.tree": ("sql.tree",),
    "client.flight": ("client.execution.dispatcher",),
    "client.frames": ("client.data.pandas",),
    "client.functions": ("expressions.functions",),
    "client.handles": ("client.execution.handles",),
    "client.inference": ("client.data.inference",),
    "client.interactive": ("session.interactive",),
    "client.load": ("client.bulk.load", "client.bulk.staged_part"),
    "client.merging": ("client.execution.merge",),
    "client.outcome": ("client.execution.outcome",),
    "client.pending": ("client.futures.pending",),
    "client.pin": ("client.bulk.pin",),
    "client.pinned": ("protocol.pins",),
    "client.pinned_snapshot": ("session.pinned_snapshot",),
    "client.promise": ("client.futures.promise",),
    "client.serializable": ("transactions",),
    "client.serializable.blind_updates": ("transactions.buffer.blind_updates",),
    "client.serializable.commit": ("transactions.commit.certification",),
    "client.serializable.enforcement": ("transactions.buffer.enforcement",),
    "client.serializable.limits": ("transactions.buffer.limits",),
    "client.serializable.read_point": ("transactions.buffer.read_point",),
    "client.serializable.retry": ("transactions.retry",),
    "client.sql": ("query",),
    "client.sql.analytic": _ANALYTIC,
    "client.sql.analytic.cancellation": ("query.execute.analytic.cancellation",),
    "client.sql.analytic.database": ("query.execute.analytic.database",),
    "client.sql.analytic.query": ("query.execute.analytic.query",),
    "client.sql.analytic.scope": ("query.execute.analytic.fields", "query.bind.scope"),
    "client.sql.ddl": ("query.ddl", "query.ddl.rendering", "query.ddl.statements"),
    "client.sql.ddl.changes": ("query.ddl.changes",),
    "client.sql.describe": ("query.describe",),
    "client.sql.executor": ("query.executor",),
    "client.sql.expansion": ("query.bind.expansion",),
    "client.sql.information_schema": ("sql.information_schema", "query.execute.analytic.extracts"),
    "client.sql.joined_writes": ("query.writes.joined",),
    "client.sql.joins": ("query.execute.joins", "query.execute.joins.scheduler"),
    "client.sql.joins.plan": ("query.execute.joins.plan",),
    "client.sql.joins.scheduler": ("query.execute.joins.scheduler",),
    "client.sql.one_position": ("query.writes.one_position",),
    "client.sql.parsing": ("sql.parser", "sql.scripts"),
    "client.sql.tokens": ("sql.lexer", "sql.lexicon", "sql.scripts", "sql.tokens"),
    "client.sql.translate": ("query.bind.translate",),
    "client.store": ("session.store",),
    "client.textual": ("expressions.binder.arguments",),
    "client.tickets": ("client.bulk.tickets",),
    "client.transaction": ("client.write_batch",),
    "client.waiting": ("client.futures.waiting",),
    "cluster": ("cluster.embedded",),
    "clusterfile": ("nodes.clusterfile",),
    "constraints": ("catalog.constraints",),
    "demo.story": ("demo.runner",),
    "demo.verbs": ("demo.statements",),
    "durability.backup": ("backups.backup",),
    "engine.aggregate": ("engine.expressions.aggregate",),
    "engine.arithmetic": ("engine.expressions.arithmetic",),
    "engine.calls": ("engine.decoding",),
    "engine.counted": ("engine.columns.sequential_codes",),
    "engine.cycle": ("engine.scan.cycle",),
    "engine.decimals": ("engine.expressions.decimals",),
    "engine.explain": ("engine.scan.match.explain",),
    "engine.export": ("engine.storage.export",),
    "engine.functions": ("engine.statement.functions",),
    "engine.group": ("engine.scan.match.group",),
    "engine.heap": ("engine.columns.string_heap",),
    "engine.index": ("engine.scan.match.index",),
    "engine.kernels.borders": ("engine.kernels.string_offsets",),
    "engine.kernels.plain": (
        "engine.kernels.probing",
        "engine.kernels.packing",
        "engine.kernels.grouping",
        "engine.kernels.string_offsets",
    ),
    "engine.kv.operators": ("engine.scalar.operators",),
    "engine.kv.pieces": ("engine.kv.range_snapshot",),
    "engine.loads": ("engine.statement.load_steps",),
    "engine.membership": ("engine.expressions.in_list",),
    "engine.moments": ("engine.expressions.datetimes",),
    "engine.narrowed": ("engine.columns.frame_of_reference",),
    "engine.operations": ("engine.statement.operations",),
    "engine.order": ("engine.scan.write.replay",),
    "engine.pages": ("engine.columns.pages",),
    "engine.part": ("engine.scan.task",),
    "engine.partition": ("engine.statement.partition",),
    "engine.pieces": ("engine.scan.bulk.range_snapshot", "engine.scan.bulk.intake"),
    "engine.pinned": ("engine.scan.bulk.pinned", "engine.scan.pins", "engine.pinned_reads"),
    "engine.ranges": ("engine.statement.ranges",),
    "engine.records": ("engine.load_state",),
    "engine.rowset": ("engine.scan.read.rowset",),
    "engine.scan": ("engine.scan.engine",),
    "engine.scan.write.direct": ("engine.scan.fast_paths.by_key",),
    "engine.segment": ("engine.storage.segment",),
    "engine.sharing": ("engine.scan.match.batch",),
    "engine.statement": ("engine.statement.shape",),
    "engine.streaks": ("engine.scan.write.coalescing",),
    "engine.table": ("engine.storage.table",),
    "engine.transactions": ("engine.write_batches",),
    "engine.written": ("engine.write_results",),
    "files.spelling": ("client.data.arrow_strings",),
    "hosting": ("composition.hosting",),
    "interpreter": ("runtime.interpreter",),
    "load_rules": ("catalog.load_rules",),
    "loop": ("runtime.loop",),
    "names": ("catalog.names",),
    "namespaces": ("catalog.namespaces",),
    "nodes.doctor": ("nodes.launch.doctor",),
    "nodes.launcher": ("nodes.launch.launcher",),
    "nodes.lifecycle": ("nodes.server.lifecycle",),
    "nodes.metrics": ("nodes.monitor.metrics",),
    "nodes.node": ("nodes.server.node",),
    "nodes.recover": ("nodes.recovery.coordinator",),
    "nodes.run_directory": ("nodes.launch.run_directory",),
    "nodes.runs": ("nodes.launch.run_directory",),
    "nodes.serving": ("nodes.server.embedded",),
    "nodes.startup": ("nodes.recovery.startup",),
    "originals": ("catalog.originals",),
    "permits": ("protocol.authorization",),
    "pump": ("runtime.pump",),
    "query.analytic": _ANALYTIC,
    "query.analytic.aggregates": ("query.execute.analytic.aggregates",),
    "query.analytic.cancellation": ("query.execute.analytic.cancellation",),
    "query.analytic.database": ("query.execute.analytic.database",),
    "query.analytic.query": ("query.execute.analytic.query",),
    "query.analytic.routines": ("query.execute.analytic.routines",),
    "query.insert": ("query.writes.insert",),
    "query.insert_row": ("query.writes.insert_row",),
    "query.joined_writes": ("query.writes.joined",),
    "query.execute.joins": ("query.execute.joins.scheduler",),
    "query.joins": ("query.execute.joins", "query.execute.joins.scheduler"),
    "query.joins.plan": ("query.execute.joins.plan",),
    "query.joins.scheduler": ("query.execute.joins.scheduler",),
    "query.logical.binder": ("query.bind.binder",),
    "query.logical.scope": ("query.bind.scope",),
    "query.merging": ("query.execute.merging",),
    "query.one_position": ("query.writes.one_position",),
    "query.select": ("query.execute.select",),
    "query.translate": ("query.bind.translate",),
    "references": ("catalog.references",),
    "remote": ("cluster.remote",),
    "rights": ("protocol.authorization",),
    "roles.areas": ("roles.storage.bulk.migration_worker",),
    "roles.asked": ("roles.client.tracking.records",),
    "roles.balancing": ("roles.supervisor.balancing",),
    "roles.basic": ("roles.client.reads.basic",),
    "roles.client": ("roles.client.core",),
    "roles.description": ("protocol.discovery",),
    "roles.following": ("roles.membership",),
    "roles.healing": ("roles.supervisor.repair",),
    "roles.history": ("roles.supervisor.history",),
    "roles.incoming": ("roles.storage.bulk.migration_receiver",),
    "roles.layout": ("roles.client.reads.config_cache",),
    "roles.lease": ("roles.storage.leased_reads",),
    "roles.messages": ("protocol.messages",),
    "roles.outgoing": ("roles.storage.bulk.migration_sender",),
    "roles.pinning": ("roles.storage.bulk.pin_worker",),
    "roles.pins": ("roles.storage.bulk.pins",),
    "roles.runs": ("roles.client.tracking.in_flight_batches",),
    "roles.serving": ("roles.storage.leased_reads",),
    "roles.snapshot": ("roles.client.reads.snapshot",),
    "roles.storage": ("roles.storage.core",),
    "roles.super": ("roles.supervisor.core",),
    "routing.rubberband.catalog": ("routing.catalog",),
    "routing.rubberband.happenings": ("routing.events",),
    "routing.rubberband.loads": ("routing.loads",),
    "routing.rubberband.membership": ("routing.membership",),
    "routing.rubberband.messages": ("routing.control",),
    "scanning": ("runtime.scan_threads",),
    "seating": ("runtime.affinity",),
    "sequences": ("catalog.sequences",),
    "sql.translate": ("expressions.translate",),
    "sql.where": ("expressions.parser",),
    "testing.attempt": ("testing.harness.attempt",),
    "testing.checkers": ("testing.checks.checkers",),
    "testing.conformance.elsewhere": ("testing.conformance.second_process",),
    "testing.crash_matrix": ("testing.simulation.crash_matrix",),
    "testing.elastic_run": ("testing.simulation.elastic",),
    "testing.groups": ("testing.ordering.groups",),
    "testing.held": ("testing.checks.samples",),
    "testing.isolation": ("testing.checks.isolation",),
    "testing.judge": ("testing.checks.judge",),
    "testing.node": ("testing.harness.node",),
    "testing.order_faults": ("testing.ordering.faults",),
    "testing.order_run": ("testing.ordering.run",),
    "testing.scenario": ("testing.harness.scenario",),
    "testing.shrink": ("testing.harness.shrink",),
    "testing.simulation": ("testing.simulation.run",),
    "testing.situations": ("testing.ordering.situations",),
    "testing.stages": ("testing.simulation.stages",),
    "testing.verdict": ("testing.harness.verdict",),
    "transport.gate": ("transport.admission",),
    "user_types": ("catalog.user_types",),
    "wire": ("protocol.codec",),
}
"""Each old module path and the modules that now hold its names, relative to ``crescando``."""


RENAMED: dict[str, str] = {
    "administration.queries": "answer=wait_reply",
    "administration.status": "Place=RingMember",
    "client.data.intake": "take_in=convert_rows",
    "client.execution.backend": "Flight=OperationFuture",
    "client.execution.dispatcher": "Desk=Dispatcher Flight=OperationFuture Sent=SentOperation",
    "client.feeds.matching": "Group=SubscriptionGroup",
    "composition.hosting": "watch=meter_layers",
    "composition.naming": "Name=ProcessName",
    "consensus.membership": "Memberships=MembershipHistory",
    "consensus.multipaxos.reconfiguration": "Reconfiguration=MembershipPolicy",
    "demo.checker": "Verdict=CheckSummary",
    "engine": "Piece=TransferChunk",
    "engine.base": "Piece=TransferChunk",
    "engine.columns.frame_of_reference": "unknown=placeholder",
    "engine.columns.sort_keys": "expand=expand_ranges",
    "engine.columns.string_heap": "Text=StrOrBytes narrowed=shrink_offsets",
    "engine.expressions.decimals": "read=parse_decimal write=format_decimal",
    "engine.expressions.distinct": "words=equality_keys",
    "engine.kv.range_snapshot": (
        "take_in=import_chunk KvRangeSnapshot.piece=chunk KvRangeSnapshot.n_pieces=n_chunks"
    ),
    "engine.kv.table": "identity=hashable_key rank=sort_key",
    "engine.plan": "Computed=ComputedPath",
    "engine.scalar.operators": "number=exact_number order=compare",
    "engine.scan.bulk.range_snapshot": (" ScanRangeSnapshot.piece=chunk ScanRangeSnapshot.n_pieces=n_chunks"),
    "engine.scan.cycle": "PART_LOOKS_MIN=TASK_COST_MIN",
    "engine.scan.match.group": "Group=ShapeGroup cover=coverage_of",
    "engine.scan.match.index": "expand=expand_ranges",
    "engine.scan.write.matches": "NOTHING=NO_EVENTS",
    "engine.statement.shape": "Column.texts=strings",
    "engine.storage.export": "extract=select_rows",
    "engine.storage.table": "Table=ScanTable",
    "expressions.expression": "Membership=InList",
    "nodes.clusterfile": "Seat=NodeEntry",
    "nodes.launch.doctor": "Finding=CheckResult java=check_java",
    "nodes.server.lifecycle": "LOST=EXIT_DATA_LOST",
    "protocol.authorization": "without_right=mark_denied",
    "protocol.discovery": "Change=ProposeChange",
    "protocol.messages": "Weigh=SizeRequest",
    "protocol.requests": (
        "Alike=RequestBatch Block=ResultBlock Groups=GroupsPage Piece=ResultPage ReadAtOnce=SinglePageRead "
        "ReadInParts=MultiPartRead Step=BatchStep"
    ),
    "protocol.result_block": "Block=ResultBlock Piece=ResultPage",
    "roles.client.reads.replica": "Answer=DirectReply",
    "roles.client.tracking.in_flight_batches": "Run=SentBatch",
    "roles.client.tracking.reassembly": "Answer=ReadReply",
    "roles.membership": "configure=submit_config",
    "roles.storage.bulk.pins": "Pins=PinManager",
    "routing.ecast.messages": "Inject=SnapshotReadRequest",
    "routing.ecast.mseq": "Run=MessageRun",
    "routing.ecast.stability": "Entry=WindowEntry Window=SendWindow",
    "routing.membership": "Membership=AppMembership",
    "routing.rubberband": "Membership=AppMembership",
    "routing.rubberband.changes": "Change=RingChange",
    "routing.rubberband.healing": "Wound=FailedMember",
    "routing.rubberband.placement": "Weights=RangeSizes loads=rows_per_process",
    "runtime.affinity": "Seat=ThreadAffinity",
    "spark.connections": "Place=ConnectionInfo",
    "spark.reading": "Piece=ReadPartition condition=parse_where look_up=fetch_schema",
    "spark.streaming": "Epoch=EpochPart",
    "spark.writing": "Staged=TaskResult",
    "testing.checks.checkers": "interpret=step_of",
    "testing.checks.groups_judge": "View=GroupsView",
    "testing.checks.serial": "View=TableView",
    "testing.harness.attempt": "Run=RunSeed",
    "testing.harness.node": "Node=SimulatedNode",
    "testing.ordering.groups": "Move=MoveToGroup",
    "testing.simulation.run": "load=schedule_load",
    "transactions.commit.certification": "validate=validate_read_only",
    "transport.causes": "Cause=CloseReason",
    "transport.connection": "Connection=StreamConnection",
    "transport.handshake": "Refusal=Refuse encode_word=encode_handshake",
    "transport.link": "Link=SocketLink",
}
"""By current module, ``old=new`` for its renamed top-level names and released attributes."""

ENGINE_MEMBERS = {
    "set_ranges": "set_arcs",
    "shadow": "beside",
    "import_chunk": "take_in",
    "chunk": "piece",
    "n_chunks": "n_pieces",
}
"""The earlier names of the members of an engine and its range snapshots, which plug-ins may implement."""


class OldEngineMethods:
    """Gives the built-in engines their released method and parameter names."""

    def set_arcs(self: Any, arcs: Any) -> None:
        self.set_ranges(arcs)

    def beside(self: Any, arcs: Any) -> Any:
        return self.shadow(arcs)

    def take_in(self: Any, piece: Any) -> None:
        self.import_chunk(piece)


def implemented_name(engine: object, name: str) -> str:
    """Return the name under which an engine plug-in, or its range snapshot, has a member."""
    old = ENGINE_MEMBERS.get(name)
    if old is None:
        return name
    # The most derived definition wins, since a plug-in may override either name of a built-in engine.
    for owner in (engine, *type(engine).__mro__):
        for each in (name, old):
            if each in getattr(owner, "__dict__", ()):
                return each
    return name if hasattr(engine, name) else old


def old_names(module: str) -> Callable[[str], Any]:
    """Return a module ``__getattr__`` that resolves the module's former names and submodules."""

    def resolve(name: str) -> Any:
        if not name.startswith("__"):
            if f"{module}.{name}".removeprefix(_PREFIX) in MOVED or _is_submodule(module, name):
                return import_module(f"{module}.{name}")
            for target in MOVED.get(module.removeprefix(_PREFIX), ()):
                names = vars(import_module(_PREFIX + target))
                if name in names:
                    return names[name]
        raise AttributeError(f"module {module!r} has no attribute {name!r}")

    return resolve


def _is_submodule(module: str, name: str) -> bool:
    return PathFinder.find_spec(name, vars(sys.modules[module]).get("__path__", ())) is not None


class _Importer(MetaPathFinder, Loader):
    """Imports old paths; consulted last, so a real module always wins."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        is_moved = fullname.startswith(_PREFIX) and fullname.removeprefix(_PREFIX) in MOVED
        return ModuleSpec(fullname, self) if is_moved else None

    def exec_module(self, module: ModuleType) -> None:
        name = module.__name__
        targets = [import_module(_PREFIX + each) for each in MOVED[name.removeprefix(_PREFIX)]]
        if hasattr(targets[0], "__path__"):
            # Sharing the new package's path would load its submodules a second time.
            vars(module).update(__path__=[], __getattr__=old_names(name))
        elif len(targets) == 1:
            sys.modules[name] = targets[0]
        else:
            for target in reversed(targets):
                vars(module).update({k: v for k, v in vars(target).items() if not k.startswith("__")})


class _AliasFinder(MetaPathFinder):
    """Has the modules in `RENAMED` loaded as usual, and then given their old names."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if not fullname.startswith(_PREFIX) or fullname.removeprefix(_PREFIX) not in RENAMED:
            return None
        finders = (each for each in sys.meta_path if not isinstance(each, _AliasFinder))
        spec = next(filter(None, (each.find_spec(fullname, path, target) for each in finders)), None)
        if spec is not None and spec.loader is not None:
            spec.loader = _AliasLoader(spec.loader)
        return spec


class _AliasLoader(Loader):
    def __init__(self, loader: Loader) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        names = vars(module)
        for pair in RENAMED[module.__name__.removeprefix(_PREFIX)].split():
            old, _, new = pair.partition("=")
            owner, _, member = old.rpartition(".")
            if owner:
                setattr(names[owner], member, property(attrgetter(new)))
            else:
                names[old] = names[new]
                if new in names.get("__all__", ()):
                    names["__all__"].append(old)


sys.meta_path.insert(0, _AliasFinder())
sys.meta_path.append(_Importer())
