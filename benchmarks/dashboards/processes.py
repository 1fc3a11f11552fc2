"""The memory and CPU time of a process on Linux."""

import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.peers.result import PeerError

PY_SPY = shutil.which("py-spy", path=os.pathsep.join([str(Path(sys.executable).parent), *os.get_exec_path()]))

PERF = shutil.which("perf")

_SAMPLES_PER_S = 50
_PERF_PERIOD_NS = 2_000_000


def memory(pid: int) -> dict[str, float]:
    """Return the resident memory, and its peak since `reset_peak`."""
    kilobytes = dict(re.findall(r"(VmRSS|VmHWM):\s*(\d+)", Path(f"/proc/{pid}/status").read_text()))
    return {"resident_mb": int(kilobytes["VmRSS"]) / 1024, "peak_mb": int(kilobytes["VmHWM"]) / 1024}


def reset_peak(pid: int) -> None:
    """Set the peak to the present resident memory."""
    Path(f"/proc/{pid}/clear_refs").write_text("5")


def cpu_seconds(pid: int) -> float:
    """Return the user and system time of all threads."""
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


@contextmanager
def sampling_lock(pid: int) -> Iterator[dict[str, float]]:
    """Yield a dict that receives the time for which the interpreter lock was held, over the CPU time.

    It is an upper bound: a holder may be waiting for a core, and an unreadable sample counts as held.
    """
    assert PY_SPY is not None
    options = (
        f"record --gil --nonblocking --rate {_SAMPLES_PER_S} --format raw --output {os.devnull} --pid {pid}"
    )
    figures, before_s = dict[str, float](), cpu_seconds(pid)
    with subprocess.Popen([PY_SPY, *options.split()], stdout=subprocess.PIPE, text=True) as sampler:
        try:
            yield figures
        finally:
            sampler.send_signal(signal.SIGINT)
        (counts,) = re.findall(r"Samples: (\d+) Errors: (\d+)", sampler.communicate()[0])
    figures["lock_share"] = sum(map(int, counts)) / _SAMPLES_PER_S / (cpu_seconds(pid) - before_s)


@contextmanager
def sampling_kernels(pid: int) -> Iterator[dict[str, float]]:
    """Yield a dict that receives the share of the CPU samples that are in the compiled kernels.

    Only the kernels run from memory without a file, which perf names after the process. Their calls of the C
    library do not count. Without the privilege to sample the operating system, the share is of user time.
    """
    assert PERF is not None
    figures = dict[str, float]()
    with TemporaryDirectory() as folder:
        path = Path(folder, "samples")
        options = f"record --quiet --no-buildid --event cpu-clock --count {_PERF_PERIOD_NS} --pid {pid}"
        with subprocess.Popen([PERF, *options.split(), "--output", path]) as sampler:
            try:
                yield figures
            finally:
                sampler.send_signal(signal.SIGINT)
        command = [PERF, "script", "--fields", "ip,dso", "--input", str(path)]
        samples = subprocess.run(command, capture_output=True, text=True, check=False).stdout.splitlines()
    if not samples:
        raise PeerError("perf recorded no samples; lower the sysctl kernel.perf_event_paranoid to 2 or less")
    figures["kernel_share"] = sum(f"perf-{pid}.map" in each for each in samples) / len(samples)
