"""Limits and timeouts of client and storage processes."""

from dataclasses import dataclass

from crescando.roles.protocol.requests import REQUEST_BYTES_MAX

UNLIMITED = 1 << 62
"""Stands for no limit."""


CYCLE_S = 0.010
"""The default target duration of a scan cycle."""


@dataclass(frozen=True, slots=True)
class ClientLimits:
    """Limits and timeouts of one client process. Times are in seconds.

    Parameters
    ----------
    batch_operations : int
        Maximum number of operations in one submission to the routers. Larger submissions amortise the
        fixed cost that each one has in every process it passes through.
    batch_bytes : int
        Maximum size of one submission. A single larger request may exceed it.
    request_bytes : int
        Maximum size of one request. A larger insert is split; a request that cannot be split is
        refused. For remote clients, the default and maximum is ``network.client_bytes_max`` less 32 MiB.
    open_submissions : int
        Maximum number of submissions that are not yet stable (confirmed by all recipients). Further
        operations wait and are batched into the next submission.
    open_operations : int
        Maximum number of operations in flight. Further operations wait, so that one client does not
        delay the others.
    stall_s : float
        Time since the last submission after which the next is sent even though the in-flight limits are
        reached. This keeps an unavailable key range from blocking operations on other ranges.
    stalled_submissions : int
        Maximum number of unconfirmed submissions, including those sent after ``stall_s``.
    inquire_s : float
        Time after which the client asks the replicas for the missing outcome of an operation that is
        stable or whose replica has disconnected.
    answer_s : float
        Time to wait for a replica to respond to a direct request.
    give_up_s : float
        Time to keep asking replicas for an outcome before the operation ends without one. Should exceed
        the time needed to detect a failed replica and reach the others.
    alone_s : float
        Used instead of ``give_up_s`` while no replica responds. Should be at least ``storage.gone_s``.
        The sessions of an embedded store cannot be partitioned, so for them it defaults to ``give_up_s``.
    verdict_s : float
        Time an expelled client waits for the outcomes of its last operations. Should exceed the time a
        slow replica may take to confirm them.
    resubmissions : int
        Maximum number of times a read is resent because its replica does not respond.
    snapshot_reads : int
        Maximum number of snapshot reads in flight; further reads wait. The default is half of the
        router's queue limit, because abandoned attempts may still be queued there.
    snapshot_bytes : int
        Maximum total size of the snapshot read requests in flight; further reads wait.
    basic_reads : int
        Maximum number of basic reads in flight, which one message may exceed; further reads wait.
    beside_bytes : int
        Advanced. Maximum total size of the bulk load chunks in flight. Chunks are sent directly to
        storage processes, bypassing the log.
    beside_s : float
        Time without progress that a bulk load waits for the acknowledgment of a chunk or the complete load.
    unreachable_s : float
        Time without a connection to any router after which new operations are refused.
    silence_s : float
        Time without a message from any router that may know the leader after which new operations are
        refused. A client that is partitioned for less time, with its connections open, can still learn
        the outcomes of its operations.
    """

    batch_operations: int = 4096
    batch_bytes: int = 4 << 20
    request_bytes: int = REQUEST_BYTES_MAX
    open_submissions: int = 4
    open_operations: int = 16_384
    stall_s: float = 0.02
    stalled_submissions: int = 1024
    inquire_s: float = 0.5
    answer_s: float = 3.0
    give_up_s: float = 10.0
    alone_s: float = 60.0
    verdict_s: float = 30.0
    resubmissions: int = 16
    snapshot_reads: int = 4096
    snapshot_bytes: int = 2 << 20
    basic_reads: int = 16_384
    beside_bytes: int = 8 << 20
    beside_s: float = 60.0
    unreachable_s: float = 2.0
    silence_s: float = 60.0


@dataclass(frozen=True, slots=True)
class StorageLimits:
    """Limits and timeouts of one storage process. Times are in seconds.

    Parameters
    ----------
    cycle_operations : int
        Maximum number of operations that share one scan cycle. Bounds the latency of each operation.
    cycle_s : float
        Target duration of one scan cycle, based on estimated costs. It grows up to eightfold when several
        statements share a scan, and drops to 30% while some clients have few reads queued and others many.
        Up to 64 operations can take 0.25 s if they include updates or deletes that share a scan.
    backlog_s : float
        Estimated duration of queued work above which the process applies backpressure by delaying
        confirmations. Excess work then waits at the routers instead of delaying other clients.
    queue_bytes : int
        Size of queued and executing work above which confirmations are withheld.
    queue_s : float
        Duration of a single cycle after which confirmations are withheld, so that a stuck engine is
        detected.
    shapes : int
        Maximum number of decoded statements in the statement cache.
    shapes_bytes : int
        Maximum total encoded size of the statements in the statement cache.
    records : int
        Maximum number of unacknowledged write outcomes kept for one client. Flow control keeps a
        correct client well below the default.
    gone_s : float
        Time for which the write outcomes of an expelled client are kept, in case it reconnects.
    gone_records : int
        Maximum number of write outcomes kept for all expelled clients together.
    replica_reads : int
        Maximum number of ``read_replica`` requests queued for the next cycle.
    answers_bytes : int
        Maximum size of the results queued for one slow client, in addition to one result of any size.
    answers_total_bytes : int
        Maximum size of the results queued for all clients together, apart from the largest.
    stage_bytes : int
        Maximum size of the bulk load chunks that have been received but not yet ordered in the log.
    stage_kept_bytes : int
        Maximum size of the staged chunks that are retained for replicas that missed them. It is less if the
        memory limit is below 1 GiB.
    stage_s : float
        Time for which received chunk data is retained, whether ordered or not.
    pins : int
        Maximum number of pinned snapshots, apart from those of transactions and idle ones. Further pins are
        refused.
    pinned_bytes : int
        Memory held only by pinned snapshots above which those of transactions expire, oldest first, and
        new pins are refused. By default, only the watermark of ``memory_bytes`` limits it.
    pinned_s : float
        Advanced. Time a cycle may spend on pinned reads when no other operations are waiting.
    copy_window_bytes : int
        Flow control window of one incoming range transfer: the data that may be in flight or not yet
        applied.
    copy_s : float
        Time a cycle may spend on range transfers and checkpoints, which one step may exceed. They delay
        an operation by this time, or by up to half of the preceding cycle.
    copy_bytes : int
        Maximum size of the work queued for one incoming range transfer while its rows arrive. Above it,
        the ring change is dropped.
    copy_patience_s : float
        Time a range transfer waits for a connection to its sender before the ring change is dropped.
        Should exceed the time needed to declare the sender failed.
    memory_bytes : int
        Memory limit for rows, strings, snapshots and incoming ranges. The default value selects a limit
        from the host's RAM, cgroup and rlimits.
    memory_watermark : float
        Fraction of ``memory_bytes`` above which writes that add data fail with ``MemoryFullError``.
    lease_s : float
        Duration of the lease under which the process serves reads that bypass the log, counted from its
        request to the leader. A cluster overrides this value with half of ``super_.suspicion_s``.
    basic_wait_s : float
        Time a basic read waits for the replica to reach the log position that its session has already
        seen.
    vote_s : float
        Time a commit waits for the votes of other storage processes before it is aborted. Must exceed
        the longest scan cycle, or such commits never succeed, and stay well below ``router.max_lag_s``.
    feed_bytes : int
        Maximum size of the changes kept for change feeds. Feeds that need older ones resynchronize.
    feed_purge_bytes : int
        Size of a table's newest changes that are never purged.
    """

    cycle_operations: int = 16_384
    cycle_s: float = CYCLE_S
    backlog_s: float = 0.1
    queue_bytes: int = 64 << 20
    queue_s: float = 30.0
    shapes: int = 4096
    shapes_bytes: int = 16 << 20
    records: int = 1 << 18
    gone_s: float = 60.0
    gone_records: int = 1 << 18
    replica_reads: int = 256
    answers_bytes: int = 512 << 20
    answers_total_bytes: int = 2 << 30
    stage_bytes: int = 64 << 20
    stage_kept_bytes: int = 64 << 20
    stage_s: float = 60.0
    pins: int = 1024
    pinned_bytes: int = UNLIMITED
    pinned_s: float = 0.02
    copy_window_bytes: int = 8 << 20
    copy_s: float = 0.005
    copy_bytes: int = 1 << 30
    copy_patience_s: float = 30.0
    memory_bytes: int = UNLIMITED
    memory_watermark: float = 0.8
    lease_s: float = 1.5
    basic_wait_s: float = 0.5
    vote_s: float = 3.0
    feed_bytes: int = 64 << 20
    feed_purge_bytes: int = 4 << 20
