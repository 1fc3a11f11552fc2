"""Keep the module paths and names of earlier releases working.

This file is the only record of them. Nothing is imported until an old path is used.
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


def _package(old: str, new: str, modules: str) -> dict[str, tuple[str, ...]]:
    """Return the entries for a package that has moved with these modules."""
    return {old: (new,), **{f"{old}.{each}": (f"{new}.{each}",) for each in modules.split()}}


MOVED: dict[str, tuple[str, ...]] = {
    "access": ("catalog.access",),
    "constraints": ("catalog.constraints",),
    "hidden": ("catalog.hidden",),
    "load_rules": ("catalog.load_rules",),
    "names": ("catalog.names",),
    "namespaces": ("catalog.namespaces",),
    "originals": ("catalog.originals",),
    "references": ("catalog.references",),
    "remarks": ("catalog.remarks",),
    "sequences": ("catalog.sequences",),
    "user_types": ("catalog.user_types",),
    **_package(
        "client.serializable",
        "transactions",
        "blind_updates commit conflicts dispatcher enforcement guarded infallible layout limits mode "
        "overlay probes read_point reads retry savepoints sender update_guards",
    ),
    **_package(
        "client.atomic",
        "transactions.atomic",
        "inserts order write",
    ),
    **_package(
        "client.sql",
        "query",
        "ddl ddl.alter ddl.changes ddl.create ddl.drop ddl.expressions ddl.ignored ddl.indexes "
        "ddl.rendering ddl.statements describe executor inference literals views writes",
    ),
    **_package(
        "client.sql.analytic",
        "query.execute.analytic",
        "aggregates cancellation compiler database extracts pushdown query scalars terms",
    ),
    **_package(
        "query.analytic",
        "query.execute.analytic",
        "aggregates cancellation compiler database draws extracts fields lists pushdown query routines "
        "scalars shared_extracts system_tables terms",
    ),
    **_package("client.sql.joins", "query.execute.joins", "plan query rounds scheduler"),
    **_package(
        "query.joins",
        "query.execute.joins",
        "binding copies local plan query reader rounds scheduler transactions tree",
    ),
    **{f"query.{each}": (f"query.execute.{each}",) for each in ("merging", "select")},
    **{f"query.logical.{each}": (f"query.bind.{each}",) for each in ("binder", "expressions", "scope")},
    **{
        f"{package}.{old}": (f"query.{new}",)
        for package in ("client.sql", "query")
        for old, new in (
            ("conflict", "writes.conflict"),
            ("correlation", "bind.write_binder"),
            ("insert", "writes.insert"),
            ("joined_writes", "writes.joined"),
            ("one_position", "writes.one_position"),
            ("quantified", "writes.quantified"),
            ("expansion", "bind.expansion"),
            ("translate", "bind.translate"),
            ("plans", "execute.plans"),
            ("running", "execute.running"),
        )
    },
    "query.insert_row": ("query.writes.insert_row",),
    "query.locking": ("query.locks.query", "query.locks.rows"),
    "client.serializable.results": ("client.execution.local_rows",),
    "client.sql.analytic.scope": ("query.execute.analytic.fields", "query.bind.scope"),
    "client.sql.analytic.common_types": ("query.typer.columns",),
    "query.analytic.common_types": ("query.typer.columns",),
    "client.sql.select": ("query.execute.select", "query.execute.merging"),
    "client.description": ("query.description",),
    "client.interactive": ("session.interactive",),
    "client.pinned_snapshot": ("session.pinned_snapshot",),
    "client.store": ("session.store",),
    "administration.questions": ("administration.queries",),
    "administration.verbs": ("administration.api",),
    "administration.wishes": ("administration.requests",),
    "assembly": ("composition.assembly",),
    "backend": ("backend.loop_backend",),
    "client.answer": ("client.data.answer",),
    "client.alteration.views": ("query.view_changes",),
    "client.arrow": ("client.data.arrow",),
    "client.base": ("protocol.requests", "client.execution.backend", "client.futures.pending"),
    "client.batch": ("client.futures.pending",),
    "client.bind": ("expressions.binder.bind",),
    "client.block": ("protocol.result_block",),
    "client.chunks": ("client.bulk.chunks",),
    "client.columns": ("expressions.values.columns", "engine.expressions.python_values"),
    "client.constant": ("sql.constant", "engine.expressions.python_values", "datatypes.numbers"),
    "client.decimals": ("expressions.values.decimals",),
    "client.eventloop": ("client.futures.eventloop",),
    "client.expression": ("expressions.expression",),
    "client.flight": ("client.execution.dispatcher",),
    "client.form": ("expressions.binder.normalize",),
    "client.frames": ("client.data.pandas",),
    "client.functions": ("expressions.functions",),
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
    "client.quick": ("expressions.binder.fast_bind",),
    "client.reach": ("expressions.binder.key_ranges",),
    "client.serializable.desk": ("transactions.dispatcher",),
    "client.sizes": ("expressions.binder.sizes",),
    "client.slot": ("expressions.parameters",),
    "client.data.lengths": ("expressions.values.fitting",),
    "client.data.precisions": ("expressions.values.fitting",),
    "files.spelling": ("client.data.arrow_strings",),
    "client.data.constant": ("sql.constant",),
    **_package("client.expressions", "expressions", "expression functions"),
    "client.expressions.lexer": ("sql.lexer", "sql.lexicon", "sql.tokens"),
    "client.expressions.tree": ("sql.tree",),
    "client.expressions.type_names": ("sql.type_names",),
    "client.sql.control": ("sql.parser.control",),
    "client.sql.information_schema": ("sql.information_schema", "query.execute.analytic.extracts"),
    "client.sql.parsing": ("sql.parser", "sql.scripts"),
    "client.sql.tokens": ("sql.lexer", "sql.lexicon", "sql.scripts", "sql.tokens"),
    "client.sql.type_names": ("sql.type_names",),
    "client.stretches": ("_slices",),
    "client.template": ("expressions.binder.template",),
    "client.textual": ("expressions.binder.arguments",),
    "client.tickets": ("client.bulk.tickets",),
    "client.transaction": ("client.write_batch",),
    "client.waiting": ("client.futures.waiting",),
    "closing": ("cluster.closing",),
    "cluster": ("cluster.embedded",),
    "clusterfile": ("nodes.clusterfile",),
    "composition.backend": ("backend.loop_backend",),
    "composition.client_queue": ("backend.queue",),
    "composition.reconnecting": ("backend.reconnecting",),
    "demo.story": ("demo.runner",),
    "demo.verbs": ("demo.statements",),
    "durability.convert": ("durability.entries", "durability.catalog"),
    "engine.aggregate": ("engine.expressions.aggregate",),
    "engine.answers": ("engine.scan.results",),
    "engine.arcs": ("engine.statement.owned_ranges",),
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
    "engine.expressions.string_functions": ("engine.functions.vectors", "engine.functions.strings"),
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
    "engine.kernels.borders": ("engine.kernels.string_offsets",),
    "engine.kernels.coding": ("engine.kernels.string_codes",),
    "engine.kernels.counting": ("engine.kernels.sequential_codes",),
    "engine.kernels.plain": (
        "engine.kernels.probing",
        "engine.kernels.packing",
        "engine.kernels.grouping",
        "engine.kernels.string_offsets",
    ),
    "engine.kernels.texts": ("engine.kernels.strings",),
    "engine.keys": ("engine.columns.sort_keys",),
    "engine.kv.operators": ("engine.scalar.operators",),
    "engine.kv.pieces": ("engine.kv.range_snapshot",),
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
    "engine.pinned": ("engine.scan.bulk.pinned", "engine.scan.pins", "engine.pinned_reads"),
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
    "engine.scan.match.sharing": ("engine.scan.match.batch",),
    "engine.scan.read.lone": ("engine.scan.fast_paths.single_read",),
    "engine.scan.write.direct": ("engine.scan.fast_paths.by_key",),
    "engine.segment": ("engine.storage.segment",),
    "engine.sharing": ("engine.scan.match.batch",),
    "engine.showing": ("engine.scan.bulk.publish",),
    "engine.staging": ("engine.scan.bulk.staging",),
    "engine.statement": ("engine.statement.shape",),
    "engine.statement.arcs": ("engine.statement.owned_ranges",),
    "engine.streaks": ("engine.scan.write.coalescing",),
    "engine.table": ("engine.storage.table",),
    "engine.terms": ("engine.expressions.evaluate",),
    "engine.texts": ("engine.expressions.strings",),
    "engine.transactions": ("engine.write_batches",),
    "engine.values": ("engine.expressions.values",),
    "engine.writer": ("engine.scan.write.writer",),
    "engine.written": ("engine.write_results",),
    "hosting": ("composition.hosting",),
    "interpreter": ("runtime.interpreter",),
    "loop": ("runtime.loop",),
    "metering": ("runtime.metering",),
    "naming": ("composition.naming",),
    "nodes.asking": ("nodes.discovery",),
    "nodes.doctor": ("nodes.launch.doctor",),
    "nodes.files": ("nodes.credentials",),
    "nodes.handover": ("nodes.server.handover",),
    "nodes.health": ("nodes.monitor.health",),
    "nodes.http_server": ("nodes.monitor.http_server",),
    "nodes.inspection": ("nodes.monitor.inspection",),
    "nodes.launcher": ("nodes.launch.launcher",),
    "nodes.lifecycle": ("nodes.server.lifecycle",),
    "nodes.logs": ("nodes.launch.logs",),
    "nodes.looks": ("nodes.monitor.inspection",),
    "nodes.metrics": ("nodes.monitor.metrics",),
    "nodes.monitoring": ("nodes.monitor.endpoints",),
    "nodes.node": ("nodes.server.node",),
    "nodes.places": ("nodes.address_book",),
    "nodes.problems": ("nodes.monitor.problems",),
    "nodes.readiness": ("nodes.monitor.readiness",),
    "nodes.recover": ("nodes.recovery.coordinator",),
    "nodes.remote_disk": ("nodes.recovery.remote_disk",),
    "nodes.rescue": ("nodes.recovery.participant",),
    "nodes.rolling": ("nodes.launch.rolling",),
    "nodes.run_directory": ("nodes.launch.run_directory",),
    "nodes.running": ("nodes.server.lifecycle",),
    "nodes.runs": ("nodes.launch.run_directory",),
    "nodes.serving": ("nodes.server.embedded",),
    "nodes.startup": ("nodes.recovery.startup",),
    "nodes.systemd": ("nodes.server.systemd",),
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
    "roles.client.reads.retry": ("roles.client.reads.latency",),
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
    "roles.patience": ("roles.client.reads.latency",),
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
    "roles.standing": ("roles.client.reads.latency",),
    "roles.storage": ("roles.storage.core",),
    "roles.super": ("roles.supervisor.core",),
    "router_group": ("cluster.router_group",),
    "routing.avoiding": ("routing.replica_choice",),
    "routing.ecast.allowance": ("routing.ecast.read_quota",),
    "routing.ecast.fellows": ("routing.ecast.peers",),
    "routing.ecast.record": ("routing.ecast.log",),
    "routing.happenings": ("routing.events",),
    "routing.rubberband.catalog": ("routing.catalog",),
    "routing.rubberband.happenings": ("routing.events",),
    "routing.rubberband.loads": ("routing.loads",),
    "routing.rubberband.membership": ("routing.membership",),
    "routing.rubberband.messages": ("routing.control",),
    "scanning": ("runtime.scan_threads",),
    "seating": ("runtime.affinity",),
    "sql.translate": ("expressions.translate",),
    "sql.where": ("expressions.parser",),
    "standbys": ("cluster.standbys",),
    "submitted": ("backend.queue",),
    "testing.attempt": ("testing.harness.attempt",),
    "testing.checkers": ("testing.checks.checkers",),
    "testing.checks.held": ("testing.checks.samples",),
    "testing.checks.layouts": ("testing.checks.timeline",),
    "testing.cluster": ("testing.simulation.cluster",),
    "testing.conformance.elsewhere": ("testing.conformance.second_process",),
    "testing.crash_matrix": ("testing.simulation.crash_matrix",),
    "testing.elastic": ("testing.simulation.elastic",),
    "testing.elastic_run": ("testing.simulation.elastic",),
    "testing.factories": ("testing.harness.factories",),
    "testing.faults": ("testing.harness.faults",),
    "testing.groups": ("testing.ordering.groups",),
    "testing.groups_judge": ("testing.checks.groups_judge",),
    "testing.held": ("testing.checks.samples",),
    "testing.isolation": ("testing.checks.isolation",),
    "testing.judge": ("testing.checks.judge",),
    "testing.layouts": ("testing.checks.timeline",),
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
    "transport.gate": ("transport.admission",),
    "transport.tending": ("transport.keepalive",),
    "unsettled": ("backend.driver",),
    "wire": ("protocol.codec",),
}
"""Each old module path and the modules that now hold its names, relative to ``crescando``."""


RENAMED: dict[str, str] = {
    "administration.api": "SESSION=CLIENT_NAME",
    "administration.events": (
        "ASK_AGAIN_S=POLL_S Chronicle=EventLog KEPT_MAX=RETAINED_MAX told=describe_event"
    ),
    "administration.moves": "LOOKS=OUTCOME_POLLS Moves=MoveTracker ORDER_S=SUBMIT_S",
    "administration.plans": "NOT_ORDERED=PLACEHOLDER_ID share=ring_share",
    "administration.progress": "Copying=TransferReports State=MoveState",
    "administration.queries": (
        "ANSWER_S=REPLY_S COPIES_S=PROGRESS_S FINE=REFINEMENT Questions=AdminQueries Weighed=SizeEstimate "
        "answer=wait_reply"
    ),
    "administration.requests": "MEANT=ARGUMENTS Wish=ChangeRequest able=available_storages",
    "administration.status": "Place=RingMember extent=describe_data",
    "certificates": "RENEWAL_PART=RENEWAL_FRACTION",
    "cli.backups": "add_to=register",
    "cli.certs": "FIRST_NODE=ADMIN_NODE FOLDER=DEFAULT_DIR add_to=register",
    "cli.clusters": (
        "FILE=DEFAULT_FILE LOOK_S=POLL_S add_file=add_cluster_options add_to=register "
        "demonstrated=demo_cluster"
    ),
    "cli.dashboard": "add_to=register",
    "cli.elastic": "LOOK_S=POLL_S MOVE_S=MOVE_TIMEOUT_S add_to=register",
    "cli.files": "add_to=register",
    "cli.plugins": "add_to=register",
    "cli.restart": "add_to=register",
    "cli.sql": "add_to=register",
    "cli.starter": "add_to=register",
    "expressions.binder.fast_bind": "QuickFill=FastFill quick_fill=fast_fill AS_GIVEN=PHYSICAL_TYPES",
    "expressions.binder.key_ranges": "Reach=RangeResolver",
    "expressions.binder.normalize": "form_of=template_key",
    "expressions.binder.template": "Plan=BoundPlan",
    "client.bulk.chunks": (
        "COLLECTED_BYTES=BUFFER_BYTES COLLECTED_ROWS=BUFFER_ROWS Chunk=LoadChunk Chunks=ChunkBuffer"
    ),
    "client.bulk.load": "BROKEN_OFF=INTERRUPTED OPEN_BYTES_MAX=IN_FLIGHT_BYTES_MAX",
    "client.bulk.pin": (
        "CLOSE_S=CLOSE_TIMEOUT_S OWNER_S=REPLICA_TIMEOUT_S PAUSE_S=RETRY_S STANDINS_S=EXTRA_REPLICAS_S "
        "TORN_BYTES=BUFFER_BYTES"
    ),
    "client.bulk.tickets": "NUMBER_MAX=ATTEMPT_NUMBER_MAX begin_of=make_begin named=with_job",
    "expressions.values.columns": (
        "Deal=RowSplit checked=check_nullable deal=split_column text_column=string_column unite=concatenate"
    ),
    "sql.constant": "DIGITS_READ_MAX=INPUT_DIGITS_MAX fit=to_stored whole_as_float=exact_float",
    "expressions.values.fitting": "rounded_column=normalised_column",
    "client.data.intake": "Intake=TypedRows take_in=convert_rows",
    "client.execution.backend": "Flight=OperationFuture",
    "client.execution.clauses": "ordered=sort_and_slice Rows=RowEvaluator",
    "client.execution.dispatcher": (
        "Desk=Dispatcher Flight=OperationFuture KEPT_MAX=LEASES_MAX PER_LEASE=RENEWALS_PER_LEASE "
        "Progress=LeaseRenewals Sent=SentOperation Source=Rebindable"
    ),
    "client.execution.inserts": "PARTS=PARTS_PER_PASS PIECE_BYTES=PART_BYTES",
    "client.execution.unread": "Write=UnreadWrite failure=describe_failure",
    "expressions.expression": "Membership=InList",
    "expressions.parameters": (
        "filled=fill_slot gather=list_values settle=type_constant settle_list=type_list"
    ),
    "client.feeds.matching": "Changes=TableChanges Group=SubscriptionGroup",
    "client.feeds.tap": "REST_SHARE=PAUSE_FACTOR",
    "client.futures.eventloop": "waits_here=current_waits",
    "client.futures.promise": "ASKING=CALLBACK_LOCK lock_of_process=fork_safe_lock",
    "_slices": "GIVE_WAY_S=YIELD_S STRETCH=SLICE_SIZE stretches=yielding_slices",
    "client.futures.waiting": "passed=timeout_error",
    "client.prepared": "Statement=ResolvedStatement",
    "transactions.commit": "validate=validate_read_only",
    "transactions.dispatcher": "TransactionDesk=TransactionDispatcher",
    "transactions.layout": "Layout=TableLayout",
    "transactions.overlay": "Change=RowChange Held=LocalRows",
    "transactions.reads": "Read=RecordedRead Reads=ReadSet",
    "transactions.retry": "Attempts=RetryPolicy",
    "query.execute.analytic.compiler": "Compiler=QueryCompiler",
    "query.execute.analytic.extracts": "Extract=TableExtract Fetch=ExtractFetch",
    "query.execute.analytic.pushdown": "Scan=TableScan",
    "query.execute.analytic.scalars": "Context=CompileContext Scalars=ScalarCompiler",
    "query.execute.analytic.fields": "Field=CompiledField Source=FromItem",
    "query.bind.scope": "Scope=NameScope",
    "query.execute.analytic.terms": "Writer=TermWriter",
    "query.executor": "LONG=CACHED_LENGTH_MAX",
    "query.writes.insert": "Insert=InsertPlan",
    "query.execute.plans": "Context=PlanContext Operation=RequestPlan Plan=SqlPlan Values=ParamValues",
    "query.execute.running": "Run=StatementRun",
    "sql.lexer": "Lexer=Scanner",
    "sql.tokens": "Cursor=TokenCursor",
    "query.bind.translate": "only=check_args",
    "query.writes": "Change=UpdateOrDelete Write=WritePlan",
    "client.write_batch": (
        "Draft=BatchDispatcher ROWS_TOGETHER=BATCH_ROWS_MAX StepFlight=BatchedWrite together=combine_writes"
    ),
    "cluster.closing": "Ended=HasShutdownHook",
    "cluster.remote": "LOOK_AGAIN_S=RETRY_S ROUTERS_S=ROUTER_CHANGE_S SILENT_S=UNRESPONSIVE_S",
    "cluster.standbys": "LETTERS=NODE_PREFIXES",
    "composition.assembly": "Names=InitialProcesses",
    "composition.durable": "resumed=resume_assembly",
    "composition.hosting": "Hosted=HostedProcess watch=meter_layers",
    "composition.naming": "Name=ProcessName",
    "consensus.membership": "Memberships=MembershipHistory MembershipsState=MembershipState",
    "consensus.multipaxos.attestation": "REMEMBERED=DIGESTS_MAX",
    "consensus.multipaxos.detector": "Detector=FailureDetector GAPS=GAP_FACTOR PATIENCE=TIMEOUT_FACTOR_MAX",
    "consensus.multipaxos.leader": "Open=OpenInstance",
    "consensus.multipaxos.messages": "Canvass=PreVote CanvassReply=PreVoteReply Petition=JoinRequest",
    "consensus.multipaxos.reconfiguration": "Reconfiguration=MembershipPolicy",
    "consensus.multipaxos.replica": "FREQUENT=FREQUENT_HANDLERS",
    "demo.checker": "N_FAULTS_TOLD=MESSAGES_MAX Replica=ReplicaRows Verdict=CheckSummary",
    "demo.flights": "Field=FlightColumn",
    "demo.operations": "KNOWN_DELAYS=DELAY_AGGREGATES SHOWN=SELECTED",
    "demo.progress": "Silence=NoProgress Telling=ProgressReporter",
    "demo.record": "Answered=ReadResult Record=OperationRecord Unanswered=NoResult Written=WriteCounts",
    "demo.replay": "Counts=ExpectedCounts Replay=SqliteReplay Rows=ExpectedRows",
    "demo.report": "Report=DemoReport",
    "demo.runner": (
        "Kills=KillFunction LOOK_EVERY_S=POLL_S Plan=DemoPlan Saboteur=FaultInjector most_of=max_counter "
        "total_of=sum_counter"
    ),
    "demo.statements": (
        "INSTANT_NAMES=TIMESTAMP_COLUMNS batch_of=to_columns dicts_of=to_dicts instant=to_datetime"
    ),
    "demo.workload": "INSTANT=TIME_FORMAT Workload=FlightWorkload",
    "durability.checkpoint": "read_pieces=read_chunks",
    "durability.disk": "DRAFT=TEMP_SUFFIX Source=ReadableDisk",
    "durability.recovery": "Replica=StoredReplica",
    "engine": "Piece=TransferChunk",
    "engine.base": "Piece=TransferChunk Reclaiming=ReclaimingEngine",
    "engine.changes": "taken=take_rows",
    "engine.columns.derived_positions": "Placed=DerivedPositions Placing=PositionRule",
    "engine.columns.dictionary": "Pool=Dictionary hash_texts=hash_strings",
    "engine.columns.encoded": "Bits=BitColumn Lane=ColumnData Packed=EncodedColumn lane_parts=column_buffers",
    "engine.columns.frame_of_reference": (
        "Narrowed=FrameOfReference can_narrow=can_encode narrow=choose_encoding unknown=placeholder"
    ),
    "engine.columns.pages": "fresh_array=allocate_array with_room=with_capacity",
    "engine.columns.scaled": "grow_to=scale_up",
    "engine.columns.sequential_codes": "Counted=SequentialCodes",
    "engine.columns.sort_keys": "expand=expand_ranges",
    "engine.columns.string_heap": (
        "NO_TEXTS=NO_STRINGS Text=StrOrBytes Texts=StringArray narrowed=shrink_offsets"
    ),
    "engine.decoding": "Calls=CallBatch layout_of=parameter_types",
    "engine.expressions.arithmetic": "Raised=Checked merge_causes=division_errors",
    "engine.expressions.constants": "Lists=InLists Piece=ParameterBatch is_single=is_float32",
    "engine.expressions.datetimes": "Raised=Checked days_of=month_start",
    "engine.expressions.decimals": "beyond=exceeds_precision read=parse_decimal write=format_decimal",
    "engine.expressions.distinct": "best_rows=extreme_rows words=equality_keys",
    "engine.expressions.frame": "Source=RowSource taken=gather Gathering=GatherSource",
    "engine.expressions.strings": (
        "concatenate_texts=concatenate_strings literal_ends=prefix_and_suffix "
        "literal_heads=literal_prefixes map_texts=map_strings parse_text=parse_string "
        "used_texts=decode_used"
    ),
    "engine.expressions.values": (
        "first_cause=merge_errors new_pool=new_dictionary one_zero=normalise_zero raised=errors_where "
        "stretched=broadcast_array with_raised=with_errors"
    ),
    "engine.kernels.grouping": "group_places=group_ranks number_codes=factorize_codes",
    "engine.kernels.posting": "post_direct=build_postings",
    "engine.kernels.probing": "fold=mix_column pair_up=expand_pairs pair_within=expand_within",
    "engine.kernels.sequential_codes": (
        "count_up=encode_sequential find_counted=find_sequential spread_counted=decode_sequential "
        "take_counted=take_sequential"
    ),
    "engine.kernels.string_codes": (
        "OTHER=NON_ASCII PLAIN_ASCII=ALL_ASCII UNFIT=BAD_OFFSETS are_within=codes_in_range "
        "examine_list=check_strings number_texts=factorize_strings spread_codes=remap_codes "
        "used_texts=used_codes"
    ),
    "engine.kernels.string_offsets": "group_bytes=grouped_size note_texts=write_offsets",
    "engine.kernels.strings": (
        "HEAP_ROOM=HEAP_PADDING deal_slices=partition_slices first_alike=first_equal "
        "mark_slices=gather_terminated place_codes=insert_codes renumber=compact_codes"
    ),
    "engine.kv.loads": "HiddenRows=KvStagedRows",
    "engine.kv.range_snapshot": (
        "KvImage=KvRangeSnapshot PIECE_BYTES=CHUNK_BYTES take_in=import_chunk KvRangeSnapshot.piece=chunk "
        "KvRangeSnapshot.n_pieces=n_chunks"
    ),
    "engine.kv.rows": "Row=KvRow",
    "engine.kv.table": (
        "Row=KvRow Tally=KvWriteResult fit=cast_for_column identity=hashable_key lies_in=in_scope "
        "rank=sort_key reported=reported_key"
    ),
    "engine.load_state": (
        "NO_ATTEMPT=BAD_ATTEMPT Records=LoadRegistry Refused=LoadRefused part_of=pack_attempt place=pack_row"
    ),
    "engine.parallel": "IN_TURN=SERIAL InTurn=SerialWorkers worth=workers_for",
    "engine.pinned_reads": "strip_of=subrange_of NOBODY=NO_SENDER",
    "engine.plan": "Access=ColumnPath Composite=CompositePath Computed=ComputedPath Plan=ShapePlan",
    "engine.scalar.operators": (
        "Rule=Operator number=exact_number order=compare rule_of=operator_for widen=to_common_type"
    ),
    "engine.scalar.terms": "SEES_NULL=ACCEPTS_NULL fit=cast_for_column",
    "engine.scan.bulk.pinned": "LOOK_ROWS=SCAN_ROWS",
    "engine.scan.bulk.publish": "Shares=ScanStepCounts show=commit",
    "engine.scan.bulk.range_snapshot": (
        "CHUNK_ROWS=SLICE_ROWS PIECE_BYTES=CHUNK_BYTES RowsImage=RowsSnapshot ScanImage=ScanRangeSnapshot "
        "UNEVEN=SKEW_FACTOR take_in=load_chunk ScanRangeSnapshot.piece=chunk "
        "ScanRangeSnapshot.n_pieces=n_chunks"
    ),
    "engine.scan.bulk.staging": "Loads=ScanLoads",
    "engine.scan.cycle": "PART_LOOKS_MIN=TASK_COST_MIN",
    "engine.scan.fast_paths.by_key": "Direct=KeyExecutor",
    "engine.scan.fast_paths.single_read": "read_alone=try_read",
    "engine.scan.match.comparisons": "Comparisons=ComparisonTable",
    "engine.scan.match.group": "Group=ShapeGroup cover=coverage_of number_places=index_groups",
    "engine.scan.match.index": "PIECE_PAIRS=CHUNK_PAIRS cut=chunk_bounds expand=expand_ranges",
    "engine.scan.match.join": "Join=ColumnJoin",
    "engine.scan.match.row_errors": "Failure=RowFailure Failures=RowFailures",
    "engine.scan.match.sampling": "Sample=TableSample",
    "engine.scan.read.collector": "Reader=Collector",
    "engine.scan.read.families": "Readers=Collectors",
    "engine.scan.read.paging": (
        "ANSWER_BYTES_MAX=RESULT_BYTES_MAX Cut=PageSpan PIECE_BYTES=PAGE_BYTES are_light=fit_one_page "
        "cut=paginate sums=result_sizes weights=row_sizes"
    ),
    "engine.scan.results": "Answers=ResultBuilder",
    "engine.scan.task": "Part=ScanTask Search=ScanContext",
    "engine.scan.write.capture": "Recorder=ChangeRecorder",
    "engine.scan.write.coalescing": (
        "Streak=WriteRuns Streaks=Coalescer added=increment_of is_simple=can_coalesce"
    ),
    "engine.scan.write.inserts": "Incoming=InsertRows arrive=prepare_inserts own=to_stored",
    "engine.scan.write.matches": "Events=RowEvents NOTHING=NO_EVENTS Part=EventPart Found=DirtyMatches",
    "engine.scan.write.replay": "Replay=WriteReplay",
    "engine.scan.write.write_set": "Images=RowImages Origins=DirtyRows Snapshots=RowVersions",
    "engine.scan.write.writer": "Tally=WriteTally Writer=RowWriter fit=fit_to_column",
    "engine.statement.functions": "TEXT_MAX=STRING_LENGTH_MAX",
    "engine.statement.operations": "Members=OperationArrays Plain=DataEntry",
    "engine.statement.owned_ranges": (
        "arc_of=range_index_of check_held=check_owned checked_arcs=checked_ranges cover_arc=coverage "
        "lie_in=in_scope"
    ),
    "engine.statement.partition": (
        "hash_list=hash_strings placing=position_rule spread_position=bound_position"
    ),
    "engine.statement.ranges": "unite=union",
    "engine.statement.shape": "Call=CallPayload encode_alike=encode_calls Column.texts=strings",
    "engine.storage.export": "Extract=RowSelection export_hidden=export_staged extract=select_rows",
    "engine.storage.segment": "Still=SegmentSnapshot Stored=SegmentData",
    "engine.storage.segment_set": "Holding=SegmentSet",
    "engine.storage.table": (
        "Hidden=StagedRows POOL_TEXTS_MIN=GC_STRINGS_MIN STAGED_PART=STAGED_ATTEMPT Table=ScanTable"
    ),
    "engine.validate": "validate_piece=validate_chunk with_names=with_name_check",
    "engine.write_batches": "Transactions=WriteBatchFailures units=atomic_units",
    "engine.write_results": "Report=WriteReport cut_written=split_written",
    "files.base": "Batch=RowBatch",
    "files.fields": "Rule=ColumnRule",
    "files.layout": "Layout=FileLayout Record=CsvRecord",
    "files.source": "Block=LineBlock Source=SourceFile",
    "nodes.address_book": "places_of=addresses_of",
    "nodes.clusterfile": "Seat=NodeEntry",
    "nodes.credentials": "file_of=certificate_path",
    "nodes.discovery": "ANSWER_S=REPLY_S Asking=NodeClient Heard=NodeReply",
    "nodes.launch.doctor": "CLOCK_S=SKEW_MAX_S Finding=CheckResult examine=run_checks java=check_java",
    "nodes.launch.launcher": "LIVES_LONG_S=STABLE_S LOGS_S=LOG_CHECK_S Tell=Reporter",
    "nodes.launch.logs": "cut_logs=truncate_logs",
    "nodes.launch.run_directory": (
        "FOLDER=RUN_ROOT LOOK_S=POLL_S Running=RunRecord TAKE_S=LOCK_RETRY_S end_running=stop_cluster "
        "is_held=is_locked take=lock_folder"
    ),
    "nodes.monitor.endpoints": "Monitor=MonitoringServer",
    "nodes.monitor.health": "look=fetch_health",
    "nodes.monitor.inspection": "host_of=describe_process stands_by=is_standby_router",
    "nodes.recovery.coordinator": "Recovered=RecoveryReport",
    "nodes.recovery.participant": (
        "ASK=QUERY Holding=StorageHolding Plan=RecoveryPlan Rescue=RecoveryParticipant"
    ),
    "nodes.recovery.startup": "Start=ProcessStart",
    "nodes.server.embedded": "Server=EmbeddedServer",
    "nodes.server.lifecycle": (
        "ENDED=EXIT_OK END_S=STOP_TIMEOUT_S FAILED=EXIT_FAILED LOOK_S=POLL_S STOPPED=EXIT_STOPPED "
        "LOST=EXIT_DATA_LOST"
    ),
    "nodes.server.node": "ASK_S=RETRY_S LOOK_S=POLL_S PATIENCE_S=SLOW_WAIT_S",
    "protocol.authorization": "ASKED=ADMIN_REQUESTS FREE=UNPRIVILEGED without_right=mark_denied",
    "protocol.codec": "FAULT_CHARACTERS_MAX=ERROR_CHARS_MAX",
    "protocol.commits": "CHANGED=CONFLICT_MESSAGE Certificate=CommitCertificate",
    "protocol.discovery": (
        "Asker=DiscoveryClient Change=ProposeChange Described=NodeStatus Describer=DiscoveryServer "
        "Hosts=ProcessState NOBODY_LEADS=NO_LEADER PASSING_FAULTS=TRANSIENT_FAULTS Place=ProcessAddress "
        "Question=DiscoveryRequest Reply=DiscoveryReply Told=OnReply may_pass=is_transient "
        "AskStartup=StartupRequest"
    ),
    "protocol.feeds": "Cut=FeedCut",
    "protocol.loads": (
        "AskStaged=StagingRequest Bring=ChunkData Brought=ChunkAck ChunkOrder=ChunkEntry Lack=FetchChunk "
        "StagedTold=StagingReply Unknown=ChunkUnknown"
    ),
    "protocol.messages": (
        "Answered=OutcomesAck AskPinned=PinRequest Explains=ExplainReply Forget=CancelReads "
        "Inquired=InquiryReply PinAnswered=PinReply RANGES_WEIGHED=SIZE_RANGES_MAX Retires=RetireRefused "
        "Taken=PageCredit Watched=WatchReply Weigh=SizeRequest Weighs=SizeReply"
    ),
    "protocol.migration": (
        "AskCopies=ProgressRequest CopiesTold=ProgressReply CopyHead=TransferHeader CopyId=TransferId "
        "CopyUnknown=TransferUnknown FetchParcels=FetchParts Outcomes=RetainedOutcomes Parcel=TransferPart"
    ),
    "protocol.pins": (
        "Fetch=FetchPinned Fetched=PinnedRows Hold=HoldingRequest Holding=PinHolding Kept=PinHeld "
        "PinAnswer=PinResponse PinQuestion=PinCommand PinnedArc=PinnedRange Release=ReleasePin "
        "Renew=RenewPin"
    ),
    "protocol.requests": (
        "Alike=RequestBatch Block=ResultBlock Groups=GroupsPage Piece=ResultPage ReadAtOnce=SinglePageRead "
        "ReadInParts=MultiPartRead Step=BatchStep"
    ),
    "protocol.result_block": (
        "Block=ResultBlock Piece=ResultPage ROWS_TOGETHER=SLICE_ROWS STRETCHES_KEPT=SLICES_MAX"
    ),
    "roles.client.chunk_upload": "AGAIN_S=RETRY_S Beside=ChunkUploader SILENT_S=REPLY_TIMEOUT_S",
    "roles.client.config_requests": "Configurations=PendingConfigs",
    "roles.client.liveness": "Contact=StorageWatch LOOKS=POLLS_PER_TIMEOUT Reconnects=Reconnector",
    "roles.client.outcomes": (
        "ASKED_MAX=INQUIRY_OPERATIONS_MAX GivenUp=LostOutcome PROMISED=PROMISE_BACKOFF "
        "ANSWERED_STEP=ACK_STEP Receipts=Acknowledger ANSWERED_S=ACK_INTERVAL_S"
    ),
    "roles.client.queue": "Requests=RequestQueue",
    "roles.client.reads.basic": "Turn=FlushResult",
    "roles.client.reads.config_cache": "ASK_S=REQUEST_INTERVAL_S KnownLayout=ConfigCache",
    "roles.client.reads.latency": (
        "DEVIATION_OF=DEVIATION_WEIGHT MEAN_OF=MEAN_WEIGHT Patience=AdaptiveTimeout AWAY=DISCONNECTED "
        "Standings=ReplicaRanks WEIGHT=SAMPLE_WEIGHT"
    ),
    "roles.client.reads.replica": (
        "ANSWERS=DIRECT_REPLIES Answer=DirectReply ReplicaReads=ProcessRequests no_session=not_connected"
    ),
    "roles.client.tracking.in_flight_batches": "ALONE=HAS_RECORD Run=SentBatch Runs=InFlightTable",
    "roles.client.tracking.payload": "Packing=SubmissionBuilder Spread=ReplicaOffsets TOGETHER=ENCODE_BATCH",
    "roles.client.tracking.reassembly": "Answer=ReadReply Parts=PageAssembler answers_of=replies_of",
    "roles.client.tracking.records": (
        "Asked=TokenBatch Waiting=TokenRequest Behind=WriteBarrier Executed=ExecutedBatch "
        "Stable=StableBatch Told=ClientEvent"
    ),
    "roles.membership": "Following=ConfigFollower configure=submit_config",
    "roles.storage.bulk.migration": (
        "ANSWER_S=CONNECT_TIMEOUT_S Copies=RangeTransfers CopyMessage=TransferMessage"
    ),
    "roles.storage.bulk.migration_receiver": "ASK_AGAIN_S=RETRY_S Incoming=IncomingTransfer",
    "roles.storage.bulk.migration_sender": "Outgoing=OutgoingTransfer",
    "roles.storage.bulk.migration_worker": (
        "AreaState=ShadowState Areas=TransferWorker Budget=TimeBudget EndCopy=EndTransfer Hand=ImportChunks "
        "ImageTaken=SnapshotTaken Made=ExportedChunks Make=ExportChunks Moved=TransferResult "
        "OpenArea=OpenShadow Recut=SetRanges TakeImage=TakeSnapshot"
    ),
    "roles.storage.bulk.pin_worker": (
        "Fetching=FetchJob PIECE_BYTES=PAGE_BYTES PinnedImages=PinWorker PinsDone=PinResult"
    ),
    "roles.storage.bulk.pins": "FETCHES_OF_ONE_MAX=FETCHES_PER_CLIENT_MAX Pins=PinManager",
    "roles.storage.bulk.staging": (
        "AGAIN_S=RETRY_S Late=PendingChunk SAID_MAX=HAVE_LOADS_MAX SHOWING=LOAD_CONTROL Staging=LoadStaging "
        "VAIN_MAX=FAILED_ROUNDS_MAX"
    ),
    "roles.storage.cycles": (
        "COPY_SHARE=BULK_SHARE CopyWork=TransferWork Executed=CycleResult Question=ExplainJob "
        "Weighing=SizeJob"
    ),
    "roles.storage.deliveries": "Arrivals=DeliveryDecoder Stage=StageChunk",
    "roles.storage.leased_reads": (
        "HURRIES=URGENT_RENEWALS SCOPES_KEPT_MAX=SCOPE_CACHE_MAX SPARED_MAX=EXEMPT_MAX Serving=LeasedReads "
        "covers=_is_whole_ranges without_direct=without_unlogged"
    ),
    "roles.storage.outbox": "Outbox=ResultOutbox PIECES_OPEN_MAX=PAGES_IN_FLIGHT_MAX",
    "roles.storage.outcome_cache": (
        "FORGOTTEN_MAX=CANCELLED_MAX Ledger=OutcomeCache Ledgers=OutcomeCaches WrittenRecord=WriteOutcomes"
    ),
    "roles.storage.persistence": "Configured=LogConfig",
    "roles.storage.scheduler.admission": (
        "FEW=INTERACTIVE_READS SHORT_FOR=SHORT_CYCLES Waiting=QueueItem Whole=AtomicWork"
    ),
    "roles.storage.scheduler.backpressure": "Memory=MemoryGauge Restraint=Backpressure",
    "roles.storage.scheduler.batches": "Bunch=OperationBatch",
    "roles.storage.scheduler.budget": (
        "ALONE=DOMINANT_SHARE CHEAPER=TRIAL_SUCCESS Cost=ShapeCost Costs=CostModel HELD_UP=STALL_RATIO "
        "LEARNED=LEARNING_RATE LONG=LONG_CYCLE MEAN_OF=SMOOTHING Mean=CycleStats "
        "SURPRISE_MAX=ERROR_RATIO_MAX TOLD_APART=SLOPE_RATIO_MIN TOLD_APART_LEARNED=SLOPE_LEARNING_RATE "
        "TOLD_APART_MIN=SLOPE_WEIGHT_MIN TRIED_TIMES=GROWTH UNTRIED=UNTRIED_WEIGHT Load=CycleBudget "
        "WORTH_SCANS=WORK_PER_SCAN STRETCH_MAX=TARGET_FACTOR_MAX Scan=ScanCost"
    ),
    "roles.storage.scheduler.decoding": "KnownShape=DecodedShape Shapes=ShapeCache",
    "roles.storage.validation": "Certified=PendingCommit",
    "roles.supervisor.core": "Super=Supervisor",
    "roles.supervisor.history": "History=EventHistory TOLD_MAX=REPLY_EVENTS_MAX",
    "roles.supervisor.load_expiry": "AGAIN_S=RETRY_S Orphans=LoadExpiry",
    "roles.supervisor.repair": "Healing=RepairScheduler",
    "routing.batch": "fault_of=submission_error",
    "routing.ecast.backlog": "Refusing=RefusedInstances",
    "routing.ecast.laggards": "CALLS_MAX=CONNECTS_MAX CALL_S=CONNECT_S Laggards=LagMonitor",
    "routing.ecast.limits": "LEAST_CREDIT_BYTES=CREDIT_BYTES_MIN",
    "routing.ecast.log": "Record=RouterLog",
    "routing.ecast.messages": (
        "Batch=InstanceBatch Hello=RouterHello Inject=SnapshotReadRequest Quorum=QuorumStatus "
        "Route=RouteRequest Welcome=RouterWelcome"
    ),
    "routing.ecast.mseq": "Learned=LearnedBatch Run=MessageRun",
    "routing.ecast.notices": "notice_of=follower_notice",
    "routing.ecast.outgoing": "Outgoing=SendQueue",
    "routing.ecast.peers": "CALL_S=NOTIFY_S Fellows=RouterPeers",
    "routing.ecast.read_quota": "Allowance=ReadQuota",
    "routing.ecast.reads": "Reads=ReadRouter",
    "routing.ecast.router": "ECAST=ECAST_MESSAGES",
    "routing.ecast.split": "Shares=RunSplit",
    "routing.ecast.stability": "Audience=SenderGroup Entry=WindowEntry Placed=RangeAware Window=SendWindow",
    "routing.events": "Happening=EventBody",
    "routing.history": "unanswered=unavailable_ranges",
    "routing.loads": "NAMELESS_MAX=UNNAMED_JOBS_MAX",
    "routing.membership": "Membership=AppMembership",
    "routing.placement": "Rule=PlacementRule",
    "routing.replica_choice": "ALTERNATIVES=OFFSETS_MAX parts_of=split_reads",
    "routing.rubberband": "Membership=AppMembership",
    "routing.rubberband.balancing": "PARTS=SUBRANGES",
    "routing.rubberband.changes": (
        "Change=RingChange Changes=RingChanges begun=begin_change place_of=index_of receivers=all_copies "
        "unowned=orphaned_range"
    ),
    "routing.rubberband.cover": (
        "NOBODY=NO_RECEIVERS ROUTES_KEPT_MAX=CACHED_ROUTES_MAX RUNS_KEPT_MAX=CACHED_RUNS_MAX"
    ),
    "routing.rubberband.healing": (
        "NEVER=NO_ATTEMPTS NOT_ORDERED=PLACEHOLDER_ID Wound=FailedMember planned=plan_change "
        "wounds=failed_members"
    ),
    "routing.rubberband.history": "AFTERWARDS=DEPENDENCY_DROPPED happenings_of=ring_events_of",
    "routing.rubberband.keyspace": "Difference=RingDiff",
    "routing.rubberband.placement": (
        "Lightening=BalancingMove MOVERS=MOVES_MAX Weight=RangeSize Weights=RangeSizes lightening=best_move "
        "loads=rows_per_process"
    ),
    "routing.rubberband.planner": "Plan=TransferPlan",
    "routing.rubberband.transfers": "Transfer=RangeTransfer",
    "runtime.affinity": "Seat=ThreadAffinity",
    "runtime.loop": "Agenda=LoopScheduler",
    "runtime.scan_threads": "Team=HelperPool",
    "spark.connections": "Place=ConnectionInfo TRIED_S=PROBE_TIMEOUT_S TRUSTED_S=PROBE_AFTER_S",
    "spark.doctor": "NEEDED=REQUIRED PYTHON_S=PROBE_TIMEOUT_S",
    "spark.reading": "Piece=ReadPartition condition=parse_where look_up=fetch_schema",
    "spark.streaming": "Epoch=EpochPart QUERY=QUERY_ID_PROPERTY",
    "spark.writing": "Staged=TaskResult",
    "testing.checks.checkers": "check_verdict_of=check_applied interpret=step_of",
    "testing.checks.groups_judge": "GroupsTwin=GroupsJudge View=GroupsView",
    "testing.checks.isolation": "Asked=ReadBounds Told=SeenPositions",
    "testing.checks.judge": "Appended=LogEntry Judgement=ReferenceLog judge_order=build_log",
    "testing.checks.samples": "Sample=EngineSample answered=read_rows sample=sample_engine",
    "testing.checks.serial": "Statement=ModelStatement View=TableView",
    "testing.checks.timeline": (
        "Fate=ChangeRecord Layouts=ConfigTimeline joined=merge_ranges layouts_of=build_timeline "
        "outside=subtract_ranges"
    ),
    "testing.checks.trace": "Delivered=DeliveryRecord Submitted=SubmissionRecord",
    "testing.checks.workload": "Model=TableModel Step=ModelStep",
    "testing.conformance.broadcast": "Law=BroadcastTest",
    "testing.conformance.channels": "Recorder=RecordingEndpoint",
    "testing.conformance.config": "MEMORY=HISTORY_LENGTH",
    "testing.conformance.decisions": "told=describe_target",
    "testing.conformance.endpoint": "Delivered=DeliveredMessage EndProcess=EndpointProcess Ran=ScheduledRead",
    "testing.conformance.engine_workload": "Workload=EngineWorkload",
    "testing.conformance.member": "MemberProcess=BroadcastMember",
    "testing.conformance.multicast": "Law=MulticastTest System=MulticastSystem",
    "testing.conformance.reads": "AskedRead=RequestedRead judge_reads=check_reads",
    "testing.conformance.scopes": "fault_of_scopes=scope_violation",
    "testing.conformance.second_process": "Walked=WalkRecord replay_elsewhere=replay_in_subprocess",
    "testing.conformance.stage": "Stage=SimulationStage",
    "testing.harness.attempt": "Draw=DrawFaults Run=RunSeed",
    "testing.harness.node": "Node=SimulatedNode Surroundings=NodeHost",
    "testing.ordering.faults": "OPERATIONS=OPERATOR_ACTIONS",
    "testing.ordering.groups": "Enter=JoinGroup Groups=GroupsConfig Leave=LeaveGroup Move=MoveToGroup",
    "testing.ordering.member": "Member=SimulatedMember",
    "testing.ordering.routers": "LEAST_ROUTERS=ROUTERS_MIN RouterGroup=SimulatedRouters",
    "testing.ordering.run": "judge_world=check_world",
    "testing.ordering.situations": "Watch=SituationCounter odd_duplicates=count_misaligned_duplicates",
    "testing.runs": "Known=WorldSpec",
    "testing.simulation.applications": "History=Observations Writer=WriterApplication",
    "testing.simulation.cluster": "SAMPLED=SAMPLE_RATE",
    "testing.simulation.crash_matrix": "PRESS_S=WRITE_EVERY_S Round=MatrixRound aims=crash_points",
    "testing.simulation.elastic": "AIMED=CHANGE_FAULTS Aim=CrashPoint judge_elastic=check_elastic",
    "testing.simulation.run": "Facts=Reference judge_cluster=check_cluster load=schedule_load",
    "testing.simulation.sessions": "Connection=SimulatedBackend",
    "testing.simulation.stages": "PIECE_ROWS=CHUNK_ROWS Stages=StepTracker WatchedImage=WatchedSnapshot",
    "testing.soak": "BOUNDS_FROM_SEEDS=COVERAGE_FROM_SEEDS SEEDS_A_TASK=SEEDS_PER_TASK Tally=SoakTotals",
    "transport.admission": (
        "CLIENTS_PART=CLIENTS_DIVISOR Gate=HalfOpenLimiter HALF_OPEN_PART=HALF_OPEN_DIVISOR "
        "Places=ConnectionLimiter"
    ),
    "transport.base": "weight_of=size_of",
    "transport.causes": (
        "Cause=CloseReason cause_of=explain_tls_error spoken=guess_protocol words_of=error_message"
    ),
    "transport.connection": (
        "Connection=StreamConnection Handler=ConnectionHandler PARTING_S=HALF_CLOSE_S "
        "SEAL_BYTES=ENCRYPT_BYTES STRANGER_BYTES_MAX=UNAUTHENTICATED_BYTES_MAX"
    ),
    "transport.framing": "Take=FrameHandler",
    "transport.handshake": (
        "CLIENT_ROOM_BYTES=CLIENT_OVERHEAD_BYTES Refusal=Refuse Word=HandshakeMessage "
        "decode_word=decode_handshake encode_word=encode_handshake fault_of=identity_mismatch "
        "said=format_address"
    ),
    "transport.inprocess": "UNWEIGHED=SIZE_CHECK_MIN",
    "transport.keepalive": "Tending=Keepalive",
    "transport.link": "Link=SocketLink",
    "transport.redial": "Redials=RedialBackoff SETTLED_S=STABLE_S",
    "transport.simulated": "Event=VirtualTimer",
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
