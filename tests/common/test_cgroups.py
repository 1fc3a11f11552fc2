"""The number of threads follows a CPU quota."""

import os

import pytest

from crescando.common import cgroups
from crescando.spec import ClusterSpec


@pytest.mark.parametrize(
    ("groups", "files", "quotas"),
    [
        ("0::/a/b", {"a/b/cpu.max": "max 100000", "a/cpu.max": "150000 100000"}, [1.5]),
        ("3:cpu,cpuacct:/x", {"cpu/cpu.cfs_quota_us": "50000", "cpu/cpu.cfs_period_us": "100000"}, [0.5]),
        ("3:cpu:/", {"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, []),
        ("2:memory:/a", {"cpu.max": "1 1"}, []),
    ],
)
def test_cpu_quotas(tmp_path, groups, files, quotas):
    contents = {f"sys/fs/cgroup/{name}": value for name, value in files.items()}
    for name, value in (contents | {"proc/self/cgroup": groups}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(value + "\n")
    assert list(cgroups.cpu_quotas(tmp_path)) == quotas


@pytest.mark.parametrize(("quotas", "n_threads"), [([], 64), ([0.5], 1), ([8.0, 1.5], 2), ([6.0], 6)])
def test_scan_threads_follow_the_quota(monkeypatch, quotas, n_threads):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(64)), raising=False)
    monkeypatch.setattr(cgroups, "cpu_quotas", lambda: quotas)
    assert ClusterSpec().scan_threads == n_threads
