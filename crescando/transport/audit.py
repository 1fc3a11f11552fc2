"""Rate-limited logging of refused connections, so that a connection flood cannot flood the log."""

from collections.abc import Callable

from crescando.common.logs import get_logger

logger = get_logger(__name__)

LINES_MAX = 20
"""Refusals logged individually per `PERIOD_S`; the rest are only counted."""

PERIOD_S = 10.0


class Audit:
    """Logs refused connections and counts them in `n_refused`."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self.n_refused = 0
        self._now_s = now_s
        self._period_start_s = -PERIOD_S
        self._n_lines = 0

    def refuse(self, who: str, why: str) -> None:
        self.n_refused += 1
        now_s = self._now_s()
        if now_s - self._period_start_s >= PERIOD_S:
            if self._n_lines > LINES_MAX:
                logger.warning("%d more connections were refused", self._n_lines - LINES_MAX)
            self._period_start_s, self._n_lines = now_s, 0
        self._n_lines += 1
        if self._n_lines <= LINES_MAX:
            logger.warning("refused %s: %s", who, why)
