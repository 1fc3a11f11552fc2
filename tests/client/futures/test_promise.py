"""Locks of a process are free in its children."""

import os

import pytest

from crescando.client.futures.promise import CALLBACK_LOCK, fork_safe_lock


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
@pytest.mark.slow
def test_a_child_that_is_forked_while_a_lock_is_held_finds_it_free() -> None:
    mine = fork_safe_lock()
    with mine, CALLBACK_LOCK:
        child = os.fork()
        if child == 0:
            is_free = mine.acquire(blocking=False) and CALLBACK_LOCK.acquire(blocking=False)
            os._exit(0 if is_free else 1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
