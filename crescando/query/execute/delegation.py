"""Gives the handle of a statement the methods of the `WriteHandle` in which it may end."""

from typing import Any

from crescando.client.execution.handles import StepsHandle, WriteHandle, _Handle, _WriteHandleBase
from crescando.client.futures.waiting import Steps
from crescando.errors import RowsRejectedError


class DelegatingHandle(_WriteHandleBase[Any]):
    """A statement whose outcome can be that of another handle. Its `_steps` raise for rejected rows."""

    __slots__ = ()

    def _delegate(self) -> object:
        """Return the handle of the statement's last step, if there is one by now."""
        raise NotImplementedError

    def _mark_read(self) -> None:
        """Do nothing, since `_steps` records that."""

    @property
    def number(self) -> int:
        """See `WriteHandle.number`. It is 0 unless the statement has been sent as one write."""
        last = self._delegate()
        return last.number if isinstance(last, WriteHandle | DelegatingHandle) else 0

    @property
    def position(self) -> int | None:
        """See `WriteHandle.position`."""
        last = self._delegate()
        return last.position if isinstance(last, WriteHandle | DelegatingHandle) else None

    def result(self, timeout_s: float | None = None, *, check: bool = True) -> Any:
        """See `WriteHandle.result`."""
        return _Handle.result(self if check else self._unchecked(), timeout_s)

    async def wait(self, timeout_s: float | None = None, *, check: bool = True) -> Any:
        """Like `result`, but awaitable."""
        return await _Handle.wait(self if check else self._unchecked(), timeout_s)

    def _unchecked(self) -> StepsHandle[Any]:
        return StepsHandle(self._dispatcher, self._unchecked_steps, self._name())

    def _unchecked_steps(self) -> Steps[Any]:
        try:
            return (yield from self._steps())
        except RowsRejectedError:
            if not isinstance(last := self._delegate(), WriteHandle | DelegatingHandle):
                raise
        # Only the write knows whether it has skipped rows, or has failed as a whole.
        steps = last._steps() if isinstance(last, WriteHandle) else last._unchecked_steps()
        return (yield from steps)

    def _stable_steps(self) -> Steps[None]:
        yield from self._unchecked_steps()
        if isinstance(last := self._delegate(), WriteHandle | DelegatingHandle):
            yield from last._stable_steps()
