"""The driver of every core: it passes inputs to the core and carries out the `Output` of each turn.

Embedded stores, network nodes and the simulator differ only in the transport, scheduler and executor that
they supply.
"""

import logging
import math
import traceback
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from crescando.common.logs import get_logger
from crescando.errors import CrescandoError, DiskError, RemoteProtocolError
from crescando.process import DRAINED, LEFT, Handle, Output, ProcessCore, Scheduler
from crescando.transport.base import Channel, Transport
from crescando.types import ProcessId

logger = get_logger(__name__)


class Pump:
    """Drives one process: a core, its connections and its turns. A *turn* is one call of the core's `flush`.

    Parameters
    ----------
    core : ProcessCore
        If it has a true `is_quiet` attribute after a message, that message needs no turn. Timers are
        unaffected.
    execute : callable, optional
        Receives `Output.execute` and `Output.background`. It calls `executed` when the work is done, possibly
        at once.
    take_work : callable, optional
        Called with the time before `flush`. It may return the slow work early, so that work which `execute`
        finishes at once is reported in the same turn. The turn's messages then wait for that work.
    after_turn : callable, optional
        Called after each turn, to collect the results that users wait for.
    stopped : callable, optional
        Called once with the reason when the core stops itself or fails.
    """

    def __init__(
        self,
        core: ProcessCore,
        transport: Transport,
        scheduler: Scheduler,
        *,
        execute: Callable[[Any], None] | None = None,
        take_work: Callable[[float], Any] | None = None,
        after_turn: Callable[[], None] | None = None,
        stopped: Callable[[str], None] | None = None,
    ) -> None:
        self.core = core
        self.is_running = False
        self._transport = transport
        self._scheduler = scheduler
        self._execute = execute
        self._take_work = take_work
        self._after_turn = after_turn
        self._stopped = stopped
        self._may_be_quiet = hasattr(core, "is_quiet")
        self._now_s = scheduler.now_s
        self._call_soon = scheduler.call_soon
        self._channels: dict[ProcessId, Channel] = {}
        self._has_turn = False  # Whether a turn is scheduled.
        self._wake: Handle | None = None
        self._wake_at_s: float | None = None  # When the core next wants a turn.
        self._armed_s = math.inf  # When the timer `_wake` fires, which may be earlier.

    def start(self) -> None:
        """Attach to the transport and start the core."""
        self.is_running = True
        self._transport.attach(self.core.me, self)
        self.core.on_start(self._scheduler.now_s())
        self.schedule_turn()

    def stop(self) -> None:
        """Detach from the transport. No further input reaches the core."""
        if not self.is_running:
            return
        self.is_running = False
        self._transport.detach(self.core.me)
        if self._wake is not None:
            self._wake.cancel()
        self._channels.clear()

    def schedule_turn(self) -> None:
        """Schedule a turn unless one is pending, so that many inputs share it."""
        if not self._has_turn and self.is_running:
            self._has_turn = True
            self._call_soon(self._take_turn)

    def executed(self, result: Any) -> None:
        """Pass the result of slow work to the core."""
        if not self.is_running:
            return
        try:
            self.core.on_executed(result, self._now_s())
        except Exception as error:  # noqa: BLE001  # Any error stops this process.
            self.fail(error)
            return
        self.schedule_turn()

    # Callbacks of the transport.

    def opened(self, channel: Channel) -> None:
        # A new connection may be reported before the old one's end, but the core must see the end first.
        old = self._channels.get(channel.peer)
        if old is not None:
            self.closed(old)
        self._channels[channel.peer] = channel
        if hasattr(self.core, "on_progress") and isinstance(channel, Channel):
            channel.watch_progress(partial(self._progressed, channel))
        self._guard(lambda now_s: self.core.on_connected(channel.peer, now_s))

    def _progressed(self, channel: Channel) -> None:
        if self._channels.get(channel.peer) is not channel:
            return
        try:
            self.core.on_progress(channel.peer, self._now_s())  # type: ignore[attr-defined]
        except Exception as error:  # noqa: BLE001  # Any error stops this process.
            self.fail(error)

    def received(self, channel: Channel, message: Any) -> None:
        if not self.is_running or self._channels.get(channel.peer) is not channel:
            return
        try:
            self.core.on_message(channel.peer, message, self._now_s())
        except RemoteProtocolError as error:
            self._disconnect(channel, error)
            return
        except Exception as error:  # noqa: BLE001  # Any error stops this process.
            self.fail(error)
            return
        # Most confirmations are only counted, and a turn for each would double a router's work.
        if not self._has_turn and not (self._may_be_quiet and self.core.is_quiet):  # type: ignore[attr-defined]
            self._has_turn = True
            self._call_soon(self._take_turn)

    def received_all(self, arrived: Iterable[tuple[Channel, Any]]) -> None:
        if not self.is_running:
            return
        core, now_s = self.core, self._now_s()
        needs_turn = not self._may_be_quiet
        arriving = iter(arrived)
        try:
            # After an invalid message, continue with the remaining ones.
            while True:
                try:
                    for channel, message in arriving:
                        core.on_message(channel.peer, message, now_s)
                        needs_turn = needs_turn or not core.is_quiet  # type: ignore[attr-defined]
                    break
                except RemoteProtocolError as error:
                    self._disconnect(channel, error)
        except Exception as error:  # noqa: BLE001  # Any error stops this process.
            self.fail(error)
            return
        # A pending turn is left to run later, so that more inputs can accumulate.
        if needs_turn and not self._has_turn:
            self._take_turn()

    def _disconnect(self, channel: Channel, error: RemoteProtocolError) -> None:
        """Close the connection of a peer that sent an invalid message. This process continues."""
        logger.warning("process %s closed its connection to %s: %s", self.core.me, channel.peer, error)
        channel.close()

    def closed(self, channel: Channel) -> None:
        if self._channels.get(channel.peer) is channel:
            del self._channels[channel.peer]
            self._guard(lambda now_s: self.core.on_disconnected(channel.peer, now_s))
            if (on_cut_off := getattr(self.core, "on_cut_off", None)) and getattr(
                channel, "is_cut_off", False
            ):
                self._guard(lambda _: on_cut_off(channel.peer))

    def refused(self, peer: ProcessId) -> None:
        self._guard(lambda now_s: self.core.on_refused(peer, now_s))

    # Turns.

    def _guard(self, deliver: Callable[[float], object]) -> None:
        """Pass an input to the core. An exception stops this process only."""
        if not self.is_running:
            return
        try:
            deliver(self._scheduler.now_s())
        except Exception as error:  # noqa: BLE001  # Any error stops this process.
            self.fail(error)
            return
        self.schedule_turn()

    def _take_turn(self) -> None:
        try:
            if self._take_work and self._execute and self.is_running:
                self._has_turn = True  # The result needs no further turn.
                if (work := self._take_work(self._now_s())) is not None:
                    self._execute(work)
            self._has_turn = False
            if not self.is_running:
                return
            self._carry_out(self.core.flush(self._now_s()))
            if self._after_turn is not None:
                self._after_turn()
        except Exception as error:  # noqa: BLE001  # Any error stops this process.
            self.fail(error)

    def fail(self, error: BaseException) -> None:
        """Stop this process, if it is running, because of a fatal error."""
        if not self.is_running:
            return
        # The message of a foreign exception may contain row values, so only its type and stack are logged.
        detail = str(error) if isinstance(error, CrescandoError) else ""
        stack = "".join(traceback.format_tb(error.__traceback__))
        kind = DiskError if isinstance(error, DiskError) else type(error)  # Its subclasses are internal.
        logger.error("process %s stopped: %s: %s\n%s", self.core.me, kind.__name__, detail, stack)
        self.stop()
        if self._stopped is not None:
            self._stopped(f"{kind.__name__}: {error}")

    def _carry_out(self, output: Output) -> None:
        """Perform a turn's output: close, connect, send, start slow work, then stop or set the timer."""
        channels = self._channels
        if output.reset or output.connect:
            self._manage_connections(output)
        if output.send:
            for peer, message in output.send:
                channel = channels.get(peer)
                if channel is not None:
                    channel.send(message)
            self._transport.flush()
        if output.execute is not None and self._execute is not None:
            self._execute(output.execute)
        if output.background is not None and self._execute is not None:
            self._execute(output.background)
        if output.warning:
            logger.warning("process %s: %s", self.core.me, output.warning)
        if output.stop:
            level = logging.INFO if output.stop.startswith((DRAINED, LEFT)) else logging.WARNING
            logger.log(level, "process %s stopped itself: %s", self.core.me, output.stop)
            self.stop()
            if self._stopped is not None:
                self._stopped(output.stop)
            return
        self._wake_at_s = wake_at_s = output.wake_at_s
        # A follower postpones its election timeout with every message. Letting the earlier timer fire and
        # re-arm itself is cheaper than resetting it each time.
        if wake_at_s is not None and wake_at_s < self._armed_s and self.is_running:
            self._arm(wake_at_s)

    def _manage_connections(self, output: Output) -> None:
        for peer in output.reset:
            channel = self._channels.get(peer)
            if channel is not None:
                channel.close()
        for peer in output.connect:
            self._transport.connect(self.core.me, peer)

    def _arm(self, wake_at_s: float) -> None:
        if self._wake is not None:
            self._wake.cancel()
        self._armed_s = wake_at_s
        self._wake = self._scheduler.call_at(wake_at_s, self._woken)

    def _woken(self) -> None:
        self._wake, self._armed_s = None, math.inf
        if self._wake_at_s is None:
            return
        if self._now_s() < self._wake_at_s:
            self._arm(self._wake_at_s)
        else:
            self.schedule_turn()
