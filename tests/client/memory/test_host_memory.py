"""The default memory limit follows the tightest limit of the host."""

import sys

import pytest

from crescando.client.memory import host_memory
from crescando.composition.memory_budget import RESERVED_BYTES, MemoryBudget, default_bytes
from crescando.errors import ConfigError
from crescando.roles.storage.scheduler.backpressure import MemoryGauge


@pytest.mark.parametrize(
    ("groups", "files", "limits"),
    [
        ("0::/a/b", {"a/b/memory.max": "max", "a/b/memory.high": "9", "a/memory.max": "7"}, [9, 7]),
        ("0::/", {"memory.max": "5"}, [5]),
        ("3:cpu:/x\n2:memory:/a\n0::/", {"memory/a/memory.limit_in_bytes": "3"}, [3]),
        ("2:memory:/container/id", {"memory/memory.limit_in_bytes": "4"}, [4]),
        ("0::/a", {}, []),
    ],
)
def test_cgroup_limits(tmp_path, groups, files, limits):
    contents = {f"sys/fs/cgroup/{name}": value for name, value in files.items()}
    for name, value in (contents | {"proc/self/cgroup": groups}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(value + "\n")
    assert list(host_memory.cgroup_limits(tmp_path)) == limits


@pytest.mark.parametrize(
    ("cgroups", "rlimits", "n_local", "expected"),
    [([], [], 1, 600), ([9000, 600], [], 3, 100), ([], [RESERVED_BYTES + 100], 3, 60)],
)
def test_default_limit(monkeypatch, cgroups, rlimits, n_local, expected):
    monkeypatch.setattr(host_memory, "physical_bytes", lambda: 1200)
    monkeypatch.setattr(host_memory, "cgroup_limits", lambda: cgroups)
    monkeypatch.setattr(host_memory, "unused_rlimits", lambda: rlimits)
    memory = MemoryGauge(0, 0.8)
    MemoryBudget().join(memory, default_bytes(n_local))
    assert memory.limit_bytes == expected


@pytest.mark.skipif(sys.platform != "linux", reason="the size of the process comes from /proc")
@pytest.mark.parametrize(
    ("variable", "size", "problem"),
    [(host_memory.VARIABLE, "2MB", "without any rows"), (host_memory.QUERY_VARIABLE, "much", "such as")],
)
def test_a_useless_setting_is_refused(monkeypatch, variable, size, problem):
    host_memory.check_settings()
    monkeypatch.setenv(variable, size)

    with pytest.raises(ConfigError, match=f"{variable}.*{problem}"):
        host_memory.check_settings()
