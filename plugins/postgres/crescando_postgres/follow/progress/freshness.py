"""How far the followed tables are behind their sources, for any server of the store."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from math import inf
from time import monotonic, time

import crescando
from crescando.errors import CrescandoError
from crescando_postgres.errors import PgError
from crescando_postgres.follow.progress.relay import received
from crescando_postgres.follow.progress.tracker import active
from crescando_postgres.follow.status import Status, statuses
from crescando_postgres.mirror import mirror_times

MAX_LAG = "crescando.max_lag"
"""The setting that bounds the lag of the tables that a statement reads; 0 means no bound."""

WARNED_S = 5.0
"""A statement has a warning if its tables are behind by more than this."""

WAIT_S = 2.0
"""How long a statement waits for tables that exceed its bound."""

HINT = "The view crescando_followers of the follower's server shows its state and any problem."

_POLL_S = 0.1


class Freshness:
    """Asks the follower if it belongs to this server, and otherwise reads the time that it stores."""

    def __init__(self, store: crescando.Session) -> None:
        self._store = store
        self._times: dict[str, float] = {}
        self._read_s, self._reading = -inf, asyncio.Lock()

    def _lag_s(self, publication: str) -> tuple[float, bool]:
        """Return the lag, and whether the follower has a problem."""
        if (tracker := active.get((id(self._store), publication))) is not None:
            return tracker.lag_s(), tracker.has_problem
        if (report := received.get((id(self._store), publication))) is not None and report.lag_s is not None:
            return report.lag_s + monotonic() - report.taken_s, report.has_problem
        return time() - self._times.get(publication, -inf), False

    def are_followed_here(self, mirrors: Iterable[crescando.TableSchema]) -> bool:
        """Return whether only this client changes some mirrors, so that its catalog has their changes."""
        trackers = [active.get((id(self._store), each.followed)) for each in mirrors]
        return all(each is not None and not each.has_problem for each in trackers)

    def are_fresh(self, publications: Iterable[str], bound_s: float) -> bool:
        """Return whether a statement is known to need neither a warning nor a wait."""
        for each in publications:
            lag_s, has_problem = self._lag_s(each)
            if has_problem or lag_s > WARNED_S or 0 < bound_s < lag_s:
                return False
        return True

    async def check(self, publications: Iterable[str], bound_s: float) -> list[PgError]:
        """Return the warnings for a statement, or raise if its tables stay behind by more than a bound."""
        warnings, end_s = [], monotonic() + WAIT_S
        for each in publications:
            lag_s, has_problem = await self._current(each)
            while 0 < bound_s < lag_s and monotonic() < end_s:
                await asyncio.sleep(_POLL_S)
                lag_s, has_problem = await self._current(each)
            amount = f"{lag_s:,.1f} s" if lag_s < inf else "an unknown time"
            message = f'the tables of publication "{each}" may be behind their source by {amount}'
            if 0 < bound_s < lag_s:
                raise PgError("55000", f"{message}, which exceeds {MAX_LAG}", hint=HINT)
            if has_problem or lag_s > WARNED_S:
                warnings.append(PgError("01000", message, hint=HINT, severity="WARNING"))
        return warnings

    async def _current(self, publication: str) -> tuple[float, bool]:
        if (id(self._store), publication) not in active:
            async with self._reading:
                if monotonic() > self._read_s + _POLL_S:
                    self._times = await asyncio.to_thread(mirror_times, self._store)
                    self._read_s = monotonic()
        return self._lag_s(publication)


def all_statuses(store: crescando.Session) -> list[Status]:
    """Return the statuses of this process's followers, and of publications that none keeps current."""
    found = statuses(store)
    followed = {each.followed for each in store.schemas().values() if each.kind == "mirror"}
    others = followed - {each.publication for each in found if each.state != "standby"}
    with suppress(CrescandoError):  # An outage is reported by itself.
        times = mirror_times(store) if others else {}
        for each in sorted(others):
            if (lag_s := time() - times.get(each, -inf)) > WARNED_S:
                problem = "no follower keeps it current; start one, or see the status of the active one"
                found = [x for x in found if x.publication != each]
                found.append(Status(each, "stopped", lag_s if lag_s < inf else None, problem=problem))
    return found
