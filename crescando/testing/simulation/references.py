"""Elastic clusters with reference tables, whose number of replicas changes too.

Every storage process holds all rows of a *reference table*. Besides the changes of an `ElasticCluster`, a
seed can *draw*, or choose at random, two more: `Replicate` sets the number of replicas, and `ShareReferences`
first copies the reference tables to all processes. For example, a run may go from two replicas to three, and
crash a receiver during the copy. The workload's reads must be correct throughout.
"""

import random

from msgspec.structs import replace

from crescando.roles.supervisor.repair import RepairScheduler
from crescando.routing.batch import Message
from crescando.routing.control import CreateTable, Reconfigure, encode_message
from crescando.routing.moves import Contract, Expand, Replicate, ShareReferences, Transformation
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.healing import RingHealer
from crescando.schema import ReferencePartition, TableSchema
from crescando.testing.checks.workload import SCHEMA
from crescando.testing.simulation.elastic import ElasticCluster
from crescando.types import MessageKind, ProcessId

REPLICA_CHANGES = "replicate", "sharereferences"
"""The kinds of ring change that only a `ReferenceCluster` draws."""


def as_reference(schema: TableSchema) -> TableSchema:
    """Return a table as a reference table."""
    return replace(schema, partition=ReferencePartition())


def has_references(seed: int) -> bool:
    """Return whether the worlds of transactions make some of their tables reference tables."""
    return seed // 500 % 2 == 1


class ReferenceCluster(ElasticCluster):
    """The workload's table is a reference table or, for every third seed, is used with one."""

    @property
    def schema(self) -> TableSchema:
        return SCHEMA if self.seed % 3 == 2 else as_reference(SCHEMA)

    def _draw_config(self) -> Rubberband:
        config, create = super()._draw_config(), CreateTable(as_reference(replace(SCHEMA, name="others")))
        return config.apply(
            Message(min(config.supers), 0, MessageKind.CONFIG, -1, (), 0, encode_message(create))
        )

    def draw_change(self, rng: random.Random, config: Rubberband, kind: str = "") -> Transformation | None:
        ring = config.target
        if kind == "sharereferences":
            return None if ring.has_references else ShareReferences()
        if kind == "replicate" or (not kind and rng.random() < 0.3):
            counts = [each for each in range(1, len(ring.processes) + 1) if each != ring.promised]
            # A change of a given kind is to be interrupted, so it must copy rows and leave a spare replica.
            counts = [each for each in counts if each > ring.promised] if kind else counts
            return Replicate(rng.choice(counts)) if counts else None
        change = super().draw_change(rng, config, kind)
        if isinstance(change, Expand | Contract) and not kind and rng.random() < 0.5:
            step = 1 if isinstance(change, Expand) else -1
            return replace(change, replication=max(ring.replication + step, 1))
        return change


class PartitionedCluster(ReferenceCluster):
    """The workload's table is partitioned, so that more replicas need rows."""

    @property
    def schema(self) -> TableSchema:
        return SCHEMA


class _PassiveHealer(RingHealer):
    def plan_sharing(self, config: Rubberband, /) -> Reconfigure | None:
        return None


class LateSharingCluster(ReferenceCluster):
    """Its supervisors leave `ShareReferences` to a client, which can thus begin it once there are rows."""

    @property
    def schema(self) -> TableSchema:
        return as_reference(SCHEMA)

    def start(self, me: ProcessId) -> None:
        if me.role != "super":
            super().start(me)
            return
        supervisor = self.assembly.supervisor(me)
        supervisor.healing = RepairScheduler(me, _PassiveHealer(), self.spec.healing)
        self.add(supervisor)
