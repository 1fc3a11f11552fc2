"""Keep the module paths of earlier releases importable.

`MOVED` is the only record of old paths. Nothing is imported until an old path is used.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any

_PREFIX = "crescando."

MOVED: dict[str, tuple[str, ...]] = {
    "administration.questions": ("administration.queries",),
    "administration.verbs": ("administration.api",),
    "administration.wishes": ("administration.requests",),
    "assembly": ("composition.assembly",),
    "backend": ("backend.loop_backend",),
    "client.answer": ("client.data.answer",),
    "client.arrow": ("client.data.arrow",),
    "client.base": (
        "protocol.requests",
        "client.execution.backend",
        "client.futures.pending",
    ),
    "client.batch": ("client.futures.pending",),
    "client.bind": ("client.binder.bind",),
    "client.block": ("protocol.result_block",),
    "client.chunks": ("client.bulk.chunks",),
    "client.columns": ("client.data.columns", "engine.expressions.python_values"),
    "client.constant": ("client.data.constant", "engine.expressions.python_values"),
    "client.decimals": ("client.data.decimals",),
    "client.eventloop": ("client.futures.eventloop",),
    "client.expression": ("client.expressions.expression",),
    "client.flight": ("client.execution.dispatcher",),
    "client.form": ("client.binder.normalize",),
    "client.frames": ("client.data.pandas",),
    "client.functions": ("client.expressions.functions",),
    "client.handles": ("client.execution.handles",),
    "client.having": ("client.execution.clauses",),
    "client.inference": ("client.data.inference",),
    "client.intake": ("client.data.intake",),
    "client.load": ("client.bulk.load",),
    "client.loading": ("client.execution.inserts",),
    "client.merging": ("client.execution.merge",),
    "client.order": ("client.execution.clauses",),
    "client.outcome": ("client.execution.outcome",),
    "client.pending": ("client.futures.pending",),
    "client.pin": ("client.bulk.pin",),
    "client.pinned": ("protocol.pins",),
    "client.progress": ("client.execution.dispatcher",),
    "client.promise": ("client.futures.promise",),
    "client.quick": ("client.binder.fast_bind",),
    "client.reach": ("client.binder.key_ranges",),
    "client.sizes": ("client.binder.sizes",),
    "client.slot": ("client.expressions.parameters",),
    "client.stretches": ("client.futures.slices",),
    "client.sql.grammar": ("client.expressions.grammar",),
    "client.sql.type_names": ("client.expressions.type_names",),
    "client.template": ("client.binder.template",),
    "client.textual": ("client.binder.arguments",),
    "client.tickets": ("client.bulk.tickets",),
    "client.waiting": ("client.futures.waiting",),
    "closing": ("cluster.closing",),
    "cluster": ("cluster.embedded",),
    "clusterfile": ("nodes.clusterfile",),
    "composition.backend": ("backend.loop_backend",),
    "composition.client_queue": ("backend.queue",),
    "composition.reconnecting": ("backend.reconnecting",),
    "engine.aggregate": ("engine.expressions.aggregate",),
    "engine.answers": ("engine.scan.results",),
    "engine.arcs": ("engine.statement.arcs",),
    "engine.arithmetic": ("engine.expressions.arithmetic",),
    "engine.bits": ("engine.columns.encoded",),
    "engine.calls": ("engine.decoding",),
    "engine.composite": ("engine.scan.match.composite",),
    "engine.computed": ("engine.scan.match.computed",),
    "engine.constants": ("engine.expressions.constants",),
    "engine.conversion": ("engine.expressions.casts",),
    "engine.counted": ("engine.columns.sequential_codes",),
    "engine.cutting": ("engine.scan.read.paging",),
    "engine.cycle": ("engine.scan.cycle",),
    "engine.decimals": ("engine.expressions.decimals",),
    "engine.dictionary": ("engine.columns.dictionary",),
    "engine.distinct": ("engine.expressions.distinct",),
    "engine.evaluator": ("engine.expressions.fused",),
    "engine.events": ("engine.scan.write.matches",),
    "engine.explain": ("engine.scan.match.explain",),
    "engine.export": ("engine.storage.export",),
    "engine.found": ("engine.scan.write.matches",),
    "engine.frame": ("engine.expressions.frame",),
    "engine.functions": ("engine.statement.functions",),
    "engine.group": ("engine.scan.match.group",),
    "engine.grouping": ("engine.expressions.grouping",),
    "engine.heap": ("engine.columns.string_heap",),
    "engine.holding": ("engine.storage.segment_set",),
    "engine.images": ("engine.scan.write.write_set",),
    "engine.incoming": ("engine.scan.write.inserts",),
    "engine.index": ("engine.scan.match.index",),
    "engine.join": ("engine.scan.match.join",),
    "engine.kernels.plain": (
        "engine.kernels.probing",
        "engine.kernels.packing",
        "engine.kernels.grouping",
        "engine.kernels.borders",
    ),
    "engine.keys": ("engine.columns.sort_keys",),
    "engine.kv.operators": ("engine.scalar.operators",),
    "engine.kv.scalar": ("engine.scalar.terms",),
    "engine.loads": ("engine.statement.load_steps",),
    "engine.match": ("engine.scan.match.matcher",),
    "engine.membership": ("engine.expressions.in_list",),
    "engine.moments": ("engine.expressions.datetimes",),
    "engine.narrowed": ("engine.columns.frame_of_reference",),
    "engine.operations": ("engine.statement.operations",),
    "engine.order": ("engine.scan.write.replay",),
    "engine.packed": ("engine.columns.encoded",),
    "engine.pages": ("engine.columns.pages",),
    "engine.part": ("engine.scan.task",),
    "engine.partition": ("engine.statement.partition",),
    "engine.pieces": ("engine.scan.bulk.range_snapshot",),
    "engine.pinned": ("engine.scan.bulk.pinned", "engine.pinned_reads"),
    "engine.placing": ("engine.columns.derived_positions",),
    "engine.ranges": ("engine.statement.ranges",),
    "engine.reader": ("engine.scan.read.collector",),
    "engine.readers": ("engine.scan.read.families",),
    "engine.records": ("engine.load_state",),
    "engine.rejection": ("engine.scan.match.row_errors",),
    "engine.rowset": ("engine.scan.read.rowset",),
    "engine.sampling": ("engine.scan.match.sampling",),
    "engine.scaled": ("engine.columns.scaled",),
    "engine.scan": ("engine.scan.engine",),
    "engine.segment": ("engine.storage.segment",),
    "engine.scan.match.sharing": ("engine.scan.match.batch",),
    "engine.scan.read.lone": ("engine.scan.fast_paths.single_read",),
    "engine.scan.write.direct": ("engine.scan.fast_paths.by_key",),
    "engine.sharing": ("engine.scan.match.batch",),
    "engine.showing": ("engine.scan.bulk.publish",),
    "engine.staging": ("engine.scan.bulk.staging",),
    "engine.statement": ("engine.statement.shape",),
    "engine.streaks": ("engine.scan.write.coalescing",),
    "engine.table": ("engine.storage.table",),
    "engine.terms": ("engine.expressions.evaluate",),
    "engine.texts": ("engine.expressions.strings",),
    "engine.values": ("engine.expressions.values",),
    "engine.writer": ("engine.scan.write.writer",),
    "engine.written": ("engine.write_results",),
    "hosting": ("composition.hosting",),
    "interpreter": ("runtime.interpreter",),
    "loop": ("runtime.loop",),
    "metering": ("runtime.metering",),
    "naming": ("composition.naming",),
    "nodes.asking": ("nodes.discovery",),
    "nodes.looks": ("nodes.inspection",),
    "nodes.places": ("nodes.address_book",),
    "nodes.running": ("nodes.lifecycle",),
    "nodes.runs": ("nodes.run_directory",),
    "permits": ("protocol.authorization",),
    "pump": ("runtime.pump",),
    "remote": ("cluster.remote",),
    "rights": ("protocol.authorization",),
    "roles.admission": ("roles.storage.scheduler.admission",),
    "roles.answers": ("roles.client.tracking.reassembly",),
    "roles.areas": ("roles.storage.bulk.migration_worker",),
    "roles.arrivals": ("roles.storage.deliveries",),
    "roles.asked": ("roles.client.tracking.records",),
    "roles.balancing": ("roles.supervisor.balancing",),
    "roles.basic": ("roles.client.reads.basic",),
    "roles.behind": ("roles.client.tracking.records",),
    "roles.beside": ("roles.client.chunk_upload",),
    "roles.bunches": ("roles.storage.scheduler.batches",),
    "roles.client": ("roles.client.core",),
    "roles.completion": ("roles.client.tracking.records",),
    "roles.configurations": ("roles.client.config_requests",),
    "roles.contact": ("roles.client.liveness",),
    "roles.copies": ("roles.storage.bulk.migration",),
    "roles.copy_messages": ("protocol.migration",),
    "roles.costs": ("roles.storage.scheduler.budget",),
    "roles.cycles": ("roles.storage.cycles",),
    "roles.decoding": ("roles.storage.scheduler.decoding",),
    "roles.description": ("protocol.discovery",),
    "roles.direct": ("roles.client.reads.direct",),
    "roles.flight": ("roles.client.tracking.in_flight",),
    "roles.following": ("roles.membership",),
    "roles.healing": ("roles.supervisor.repair",),
    "roles.history": ("roles.supervisor.history",),
    "roles.incoming": ("roles.storage.bulk.migration_receiver",),
    "roles.inquiry": ("roles.client.outcomes",),
    "roles.layout": ("roles.client.reads.config_cache",),
    "roles.lease": ("roles.storage.leased_reads",),
    "roles.ledger": ("roles.storage.outcome_cache",),
    "roles.load": ("roles.storage.scheduler.budget",),
    "roles.load_messages": ("protocol.loads",),
    "roles.memory": ("roles.storage.scheduler.backpressure",),
    "roles.messages": ("protocol.messages",),
    "roles.orphans": ("roles.supervisor.load_expiry",),
    "roles.outbox": ("roles.storage.outbox", "protocol.messages"),
    "roles.outgoing": ("roles.storage.bulk.migration_sender",),
    "roles.patience": ("roles.client.reads.retry",),
    "roles.payload": ("roles.client.tracking.payload",),
    "roles.pinning": ("roles.storage.bulk.pin_worker",),
    "roles.pins": ("roles.storage.bulk.pins",),
    "roles.quorum": ("roles.client.liveness",),
    "roles.receipts": ("roles.client.outcomes",),
    "roles.reconnects": ("roles.client.liveness",),
    "roles.replica": ("roles.client.reads.replica",),
    "roles.reporting": ("roles.storage.reporting",),
    "roles.requests": ("roles.client.queue",),
    "roles.restraint": ("roles.storage.scheduler.backpressure",),
    "roles.retirement": ("roles.membership",),
    "roles.runs": ("roles.client.tracking.in_flight_batches",),
    "roles.serving": ("roles.storage.leased_reads",),
    "roles.shapes": ("roles.storage.scheduler.decoding",),
    "roles.snapshot": ("roles.client.reads.snapshot",),
    "roles.staging": ("roles.storage.bulk.staging",),
    "roles.standing": ("roles.client.reads.retry",),
    "roles.storage": ("roles.storage.core",),
    "roles.super": ("roles.supervisor.core",),
    "router_group": ("cluster.router_group",),
    "routing.rubberband.catalog": ("routing.catalog",),
    "routing.rubberband.happenings": ("routing.happenings",),
    "routing.rubberband.loads": ("routing.loads",),
    "routing.rubberband.membership": ("routing.membership",),
    "routing.rubberband.messages": ("routing.control",),
    "scanning": ("runtime.scan_threads",),
    "seating": ("runtime.affinity",),
    "sql": ("client.expressions",),
    "sql.lexer": ("client.expressions.lexer",),
    "sql.translate": ("client.expressions.translate",),
    "sql.where": ("client.expressions.parser",),
    "standbys": ("cluster.standbys",),
    "submitted": ("backend.queue",),
    "testing.attempt": ("testing.harness.attempt",),
    "testing.checkers": ("testing.checks.checkers",),
    "testing.cluster": ("testing.simulation.cluster",),
    "testing.crash_matrix": ("testing.simulation.crash_matrix",),
    "testing.elastic": ("testing.simulation.elastic",),
    "testing.elastic_run": ("testing.simulation.elastic",),
    "testing.factories": ("testing.harness.factories",),
    "testing.faults": ("testing.harness.faults",),
    "testing.groups": ("testing.ordering.groups",),
    "testing.groups_judge": ("testing.checks.groups_judge",),
    "testing.held": ("testing.checks.held",),
    "testing.isolation": ("testing.checks.isolation",),
    "testing.judge": ("testing.checks.judge",),
    "testing.layouts": ("testing.checks.layouts",),
    "testing.member": ("testing.ordering.member",),
    "testing.node": ("testing.harness.node",),
    "testing.order": ("testing.ordering.world",),
    "testing.order_faults": ("testing.ordering.faults",),
    "testing.order_routers": ("testing.ordering.routers",),
    "testing.order_run": ("testing.ordering.run",),
    "testing.scenario": ("testing.harness.scenario",),
    "testing.shrink": ("testing.harness.shrink",),
    "testing.simulation": ("testing.simulation.run",),
    "testing.situations": ("testing.ordering.situations",),
    "testing.stages": ("testing.simulation.stages",),
    "testing.trace": ("testing.checks.trace",),
    "testing.transcript": ("testing.harness.transcript",),
    "testing.verdict": ("testing.harness.verdict",),
    "testing.workload": ("testing.checks.workload",),
    "testing.world": ("testing.harness.world",),
    "unsettled": ("backend.driver",),
    "wire": ("protocol.codec",),
}
"""Each old module path and the modules that now hold its names, relative to ``crescando``."""


def old_names(module: str) -> Callable[[str], Any]:
    """Return a module ``__getattr__`` that resolves the module's former names and submodules."""

    def resolve(name: str) -> Any:
        if f"{module}.{name}".removeprefix(_PREFIX) in MOVED:
            return import_module(f"{module}.{name}")
        # `from package import submodule` asks for the attribute first; that must import nothing else.
        if not name.startswith("__") and not _is_submodule(module, name):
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


sys.meta_path.append(_Importer())
