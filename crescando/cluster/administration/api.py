"""Cluster administration: inspecting a cluster and changing its data placement.

All requests go through one client process, started on first use, so embedded and remote clusters are
administered in the same way.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import ControlHandle
from crescando.client.futures.waiting import TIMEOUT_S_DEFAULT, Deadline, outage_limit_s
from crescando.common.lazy import lazy_import
from crescando.common.signals import refuse_reentry
from crescando.common.threads import Mutex
from crescando.composition.backend.loop_backend import LoopBackend
from crescando.errors import ClosedError, CrescandoError, RefusedError, SpecError
from crescando.routing.comparison import Difference
from crescando.routing.control import Command, Finalize, MessageId, SetMinReplicas
from crescando.routing.rubberband.changes import RingChange, RingChanges
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.store import StoreConfig
from crescando.types import NO_POSITION, ProcessId

if TYPE_CHECKING:
    from crescando.cluster.administration import requests
    from crescando.cluster.administration.events import EventStream
    from crescando.cluster.administration.moves import Move
    from crescando.cluster.administration.plans import MovePlan
    from crescando.cluster.administration.progress import Progress
    from crescando.cluster.administration.requests import Action, ChangeRequest
    from crescando.cluster.administration.services import Services
    from crescando.cluster.administration.status import ClusterStatus, ProcessStatus
    from crescando.cluster.administration.verification import Verification
    from crescando.composition.naming import ProcessName
else:
    lazy_import(globals(), "crescando.cluster.administration", "requests")
    lazy_import(globals(), "crescando.cluster.administration.events", "EventStream")
    lazy_import(globals(), "crescando.cluster.administration.moves", "Move")
    lazy_import(globals(), "crescando.cluster.administration.services", "Services")

VERIFY_S = 3600.0
"""The default wait for a comparison, which yields to the clients' operations."""

CLIENT_NAME = "administration"
"""The name of the client process that sends administrative requests."""


class Administration:
    """The administrative methods of ``store.cluster``.

    All methods are thread-safe. Those that change the ring immediately return a `Move`, which can be
    waited for or awaited. Queries block; their ``_nowait`` variants return an awaitable.

    Parameters
    ----------
    connect : callable
        Starts a client process with the given name.
    timeout_s : float
        Default timeout of queries, in seconds.
    """

    def __init__(
        self, connect: Callable[[str], LoopBackend], *, timeout_s: float = TIMEOUT_S_DEFAULT
    ) -> None:
        self._connect = connect
        self._handle_timeout_s = timeout_s
        self._timeout_s = outage_limit_s(timeout_s)
        """The limit of a short request, which has one even by default."""
        self._opening = Mutex()  # Guards the creation of the client.
        self._dispatcher: Dispatcher | None = None
        self._client: LoopBackend | None = None
        self._has_left = False
        self._last_config: StoreConfig | None = None  # Reported as stale while no leader responds.

    @cached_property
    def _services(self) -> Services:
        created = Services(self._connected_client, self._current_client, lambda: self._denial)
        services: Services = vars(self).setdefault(
            "_services", created
        )  # Another thread may have been first.
        if self._has_left:
            services.close(0.0)
        return services

    # Ring changes.

    def expand(
        self, process: ProcessName | None = None, *, at: int | None = None, replication: int | None = None
    ) -> Move:
        """Add a standby storage process to the ring.

        Parameters
        ----------
        process : ProcessId or str, optional
            The process to add. Defaults to the first standby.
        at : int, optional
            Its ring position. Defaults to the position that shrinks the largest process most.
        replication : int, optional
            The number of replicas afterwards. With one more than now, the process adds a replica instead of a
            partition.
        """
        return self._start_move(requests.ChangeRequest("expand", process, at, replication=replication))

    def contract(self, process: ProcessName, *, force: bool = False, replication: int | None = None) -> Move:
        """Remove a running or failed storage process from the ring. A running one becomes a standby.

        Parameters
        ----------
        process : ProcessId or str
            The process to remove.
        force : bool
            Allow a range to end up with fewer replicas than are configured or currently live. At least
            one always remains, and `expand` restores the configured number.
        replication : int, optional
            The number of replicas afterwards.
        """
        return self._start_move(
            requests.ChangeRequest("contract", process, force=force, replication=replication)
        )

    def replicate(self, replication: int) -> Move:
        """Change the number of replicas of each row, up to the number of processes on the ring."""
        return self._start_move(requests.ChangeRequest("replicate", replication=replication))

    def replace(self, process: ProcessName, *, by: ProcessName | None = None) -> Move:
        """Replace a running or failed storage process with a standby."""
        return self._start_move(requests.ChangeRequest("replace", process, by=by))

    def rebalance(self, process: ProcessName | None = None, *, at: int | None = None) -> Move:
        """Move a storage process to another ring position.

        Parameters
        ----------
        process : ProcessId or str, optional
            The process to move. Defaults to the one whose move improves the balance most.
        at : int, optional
            The new position, as for `expand`.
        """
        return self._start_move(requests.ChangeRequest("rebalance", process, at))

    def moves(self, *, timeout_s: float | None = None) -> tuple[Move, ...]:
        """Return all ring changes in progress in the cluster, in the order in which they will complete."""
        return self.moves_nowait().result(timeout_s)

    def moves_nowait(self) -> ControlHandle[tuple[Move, ...]]:
        """Return an awaitable for the result of `moves`."""

        def moves() -> tuple[Move, ...]:
            _, config = self._services.queries.config()
            return self._services.moves.adopt(self._adopted_move) if isinstance(config, Rubberband) else ()

        return self._in_worker(moves, "the request for the changes in progress")

    def _start_move(self, request: ChangeRequest) -> Move:
        move = Move(self._ensure_connected(), request, self._cancel, f"the {request.action} request")
        self._services.worker.submit(partial(self._services.moves.start, move))
        return move

    @property
    def _denial(self) -> str:
        """Why this client may not change the cluster; empty if it may."""
        return ""

    def _adopted_move(self, change: RingChange) -> Move:
        from crescando.cluster.administration.plans import describe

        return Move(self._ensure_connected(), None, self._cancel, describe(change.transformation))

    def _cancel(self, move: Move) -> None:
        if self._denial:
            raise RefusedError(self._denial)
        self._services.worker.submit(partial(self._services.moves.cancel, move))

    # Plans and plug-in commands.

    def plan(
        self,
        action: Action,
        process: ProcessName | None = None,
        *,
        at: int | None = None,
        by: ProcessName | None = None,
        force: bool = False,
        replication: int | None = None,
        timeout_s: float | None = None,
    ) -> MovePlan:
        """Report what a ring change would do, without starting it.

        Parameters
        ----------
        action : str
            ``expand``, ``contract``, ``replace``, ``rebalance`` or ``replicate``.
        process, at, by, force, replication
            As for the method that ``action`` names.
        timeout_s : float, optional
            Timeout in seconds.

        Returns
        -------
        MovePlan
            The data to be transferred and deleted, the risk, and any reason for refusal.
        """
        planning = self.plan_nowait(action, process, at=at, by=by, force=force, replication=replication)
        return planning.result(timeout_s)

    def plan_nowait(
        self,
        action: Action,
        process: ProcessName | None = None,
        *,
        at: int | None = None,
        by: ProcessName | None = None,
        force: bool = False,
        replication: int | None = None,
    ) -> ControlHandle[MovePlan]:
        """Return an awaitable for the result of `plan`."""
        request = requests.ChangeRequest(action, process, at, by, force, replication)

        def plan() -> MovePlan:
            _, config = self._services.queries.layout()
            plan, _ = self._services.queries.plan(request, config)
            return plan

        return self._in_worker(plan, f"the request for the {action} plan")

    def command(self, name: str, *arguments: str, timeout_s: float | None = None) -> None:
        """Send a command to the routing plug-in, and wait until it has taken effect.

        Parameters
        ----------
        name, *arguments : str
            Defined by the plug-in, whose ``apply`` method receives them.

        Raises
        ------
        RefusedError
            If the plug-in refuses the command, or this client lacks administrative rights.
        """
        self.command_nowait(name, *arguments).result(timeout_s)

    def command_nowait(self, name: str, *arguments: str) -> ControlHandle[None]:
        """Return an awaitable for the result of `command`."""
        for word in (name, *arguments):
            if not isinstance(word, str) or word.encode(errors="ignore").decode() != word:
                raise SpecError(f"a command and its arguments must be valid strings, not {word!r}")
        done = self._connected_client().config.order(
            Command(str(name), tuple(map(str, arguments))), lambda _: None
        )
        return ControlHandle(self._ensure_connected(), done, lambda _: None, f"the command {name!r}")

    # Replicas.

    def verify(self, *, timeout_s: float = VERIFY_S) -> Verification:
        """Compare the replicas of all rows at one log position, while clients continue.

        A replica that a majority contradicts is expelled, and repaired like any that has failed.
        Tables with a partitioner plug-in are also searched for a primary key that is stored twice.
        """
        from crescando.cluster.administration.table_checks import verified

        deadline = Deadline(timeout_s)
        config = self._services.queries.compare(timeout_s)
        return verified(config, self._ensure_connected(), deadline, self._withheld_differences())

    def _withheld_differences(self) -> set[Difference]:
        """Return the differences that only the nodes report, because an upgrade is pending."""
        return set()

    def set_min_replicas(self, count: int, *, timeout_s: float | None = None) -> None:
        """Set the fewest replicas that may acknowledge a write, until the whole cluster next starts."""
        if type(count) is not int or not 0 < count <= requests.REPLICATION_MAX:
            raise SpecError(
                f"min_replicas must be an integer from 1 to {requests.REPLICATION_MAX:,}, not {count!r:.80}"
            )
        done = self._connected_client().config.order(SetMinReplicas(count), lambda _: None)
        ControlHandle(self._ensure_connected(), done, lambda _: None, "the change of min_replicas").result(
            timeout_s
        )

    def _finalize(self, order: Finalize) -> None:
        """Raise the cluster's level, for ``crescando upgrade finalize``."""
        done = self._connected_client().config.order(order, lambda _: None)
        ControlHandle(self._ensure_connected(), done, lambda _: None, "the finalization").result()

    # Membership.

    def remove(self, process: ProcessName, *, timeout_s: float | None = None) -> ProcessId:
        """Remove a standby or a supervisor from the cluster. Its process exits and is not restarted.

        Parameters
        ----------
        process : ProcessId or str
            A supervisor, or a storage process without a ring position. Use `contract` first to take a
            process off the ring.

        Raises
        ------
        SpecError
            If there is no such member.
        RefusedError
            If the process is on the ring or participates in a change, or if this client lacks
            administrative rights.
        """
        limit_s = self._timeout_s if timeout_s is None else timeout_s
        found: ProcessId = self._in_worker(
            lambda: self._services.queries.retire(process, limit_s), f"the request to remove {process}"
        ).result(limit_s)
        return found

    # Status and events.

    def status(self, *, timeout_s: float | None = None) -> ClusterStatus:
        """Return the status of the cluster."""
        return self.status_nowait().result(timeout_s)

    def status_nowait(self) -> ControlHandle[ClusterStatus]:
        """Return an awaitable for the result of `status`."""
        return self._in_worker(self._status, "the status request")

    def _status(self) -> ClusterStatus:
        from crescando.cluster.administration.status import ClusterStatus, by_role, changes_of, status_of

        stale = ""
        position = -1
        try:
            position, self._last_config = self._services.queries.config()
        except ClosedError:
            raise
        except CrescandoError as error:
            stale = str(error)
        self._collect_status()
        lead = None if stale else self._connected_client().core.multicast.lead
        if self._last_config is None:
            return ClusterStatus(
                lead, position, self._known_routers(), *by_role(self._known_members()), stale=stale
            )
        return status_of(
            self._last_config,
            position=position,
            lead_router=lead,
            routers=self._known_routers(),
            observed={status.process: status for status in self._known_members()},
            progress=self._progress(changes_of(self._last_config)),
            stale=stale,
        )

    def _progress(self, changes: RingChanges) -> dict[MessageId, Progress]:
        from crescando.cluster.administration.progress import progress_of

        reports = self._services.queries.transfer_reports(changes)
        return {
            change.id: progress_of(change, n_ahead, reports, self._services.moves.planned_sizes(change.id))
            for n_ahead, change in enumerate(changes)
        }

    def _collect_status(self) -> None:
        """Hook for subclasses: collect what `_known_routers` and `_known_members` return."""

    def _known_routers(self) -> tuple[ProcessStatus, ...]:
        """Return the routers that the administration client knows."""
        from crescando.cluster.administration.status import ProcessStatus

        return tuple(
            ProcessStatus(router, True) for router in sorted(self._connected_client().core.multicast.routers)
        )

    def _known_members(self) -> tuple[ProcessStatus, ...]:
        """Return the state of storage processes and supervisors, if known apart from the Config."""
        return ()

    def events(self, after: int = NO_POSITION, *, timeout_s: float | None = None) -> EventStream:
        """Return the cluster's events in log order, for use with ``for`` or ``async for``.

        Parameters
        ----------
        after : int
            Log position after which to start, such as that of the last event seen or of a `status`. By
            default the stream starts with the oldest retained event.
        timeout_s : float, optional
            Iteration ends after this many seconds without an event. Defaults to one day.

        Returns
        -------
        EventStream
            Yields `Occurrence` objects. A `Missed` event marks events that are no longer retained.
        """
        dispatcher = self._ensure_connected()
        self._services.event_log.start()
        return EventStream(dispatcher, self._services.event_log, after, timeout_s)

    # The administration client.

    def _current_client(self) -> LoopBackend:
        """Return the existing client without connecting, which is safe in the event loop."""
        assert self._client is not None
        return self._client

    def _connected_client(self) -> LoopBackend:
        self._ensure_connected()
        assert self._client is not None
        return self._client

    def _ensure_connected(self) -> Dispatcher:
        refuse_reentry()
        with self._opening:
            if self._dispatcher is not None:
                self._dispatcher.check_usable()
            if self._client is None or self._client.is_over:
                # Connect on first use, and again if the client was disconnected and expelled.
                if self._client is not None:
                    self._client.abandon(
                        "the administration client was expelled from the cluster; retry the request"
                    )
                self._client = self._connect(CLIENT_NAME)
                self._dispatcher = Dispatcher(
                    self._client, self._client.session_timeout(self._handle_timeout_s)
                )
            assert self._dispatcher is not None
            return self._dispatcher

    def _in_worker(self, job: Callable[[], object], what: str) -> ControlHandle[Any]:
        return ControlHandle(
            self._ensure_connected(), self._services.worker.submit(job), lambda found: found, what
        )

    def leave(self, timeout_s: float) -> None:
        """Stop issuing requests and tracking moves. Changes in progress continue."""
        with self._opening:
            client, dispatcher = self._client, self._dispatcher
            if dispatcher is not None:
                dispatcher.refuse_new_work()
        if client is not None:
            # This also unblocks the worker thread.
            client.abandon("the store was closed before the request completed")
        self._has_left = True
        if "_services" in vars(self):
            self._services.close(timeout_s)
