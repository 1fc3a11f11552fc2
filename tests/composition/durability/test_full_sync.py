"""Syncing on macOS, whose ``F_FULLFSYNC`` is simulated."""

import errno
import os
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from crescando.composition.durability import disk

fcntl = pytest.importorskip("fcntl")

DESCRIPTOR, F_FULLFSYNC = 7, 51


@pytest.fixture
def calls(monkeypatch):
    found = SimpleNamespace(fcntl=Mock(), fsync=Mock())
    monkeypatch.setattr(disk, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", found.fcntl)
    monkeypatch.setattr(os, "fsync", found.fsync)
    return found


def test_a_full_sync_needs_no_fsync(calls):
    disk.sync_file(DESCRIPTOR)

    calls.fcntl.assert_called_once_with(DESCRIPTOR, F_FULLFSYNC)
    calls.fsync.assert_not_called()


@pytest.mark.parametrize("number", [errno.ENOTSUP, errno.ENOTTY, errno.EINVAL])
def test_fsync_replaces_an_unsupported_full_sync(calls, number):
    calls.fcntl.side_effect = OSError(number, "unsupported")

    disk.sync_file(DESCRIPTOR)

    calls.fsync.assert_called_once_with(DESCRIPTOR)
    calls.fsync.side_effect = OSError(errno.EIO, "failed")
    with pytest.raises(OSError, match="failed"):
        disk.sync_file(DESCRIPTOR)


@pytest.mark.parametrize("number", [errno.EIO, errno.ENOSPC, errno.EDQUOT])
def test_a_failed_full_sync_is_reported(calls, number):
    calls.fcntl.side_effect = OSError(number, "failed")

    with pytest.raises(OSError, match="failed"):
        disk.sync_file(DESCRIPTOR)

    calls.fsync.assert_not_called()
