"""Delay and drop a host's packets without netem: a process carries the frames to and from the bridge."""

import random
import select
import socket
import subprocess
import sys
import time
from collections import deque
from contextlib import contextmanager, suppress
from typing import NamedTuple

ALL_PROTOCOLS = 3
SOL_PACKET, PACKET_VNET_HDR = 263, 15
"""With this option, a frame keeps the checksums and the segmentation that the kernel has deferred."""


class Cable(NamedTuple):
    """What happens to the frames in each direction. The jitter adds to the delay, and keeps their order."""

    delay_s: float = 0.0
    jitter_s: float = 0.0
    loss: float = 0.0


def _ip(host, *commands):
    subprocess.run(["ip", "-n", host.hub, "-b", "-"], input="\n".join(commands) + "\n", text=True, check=True)


@contextmanager
def _carrying(host, devices, cable):
    command = ["ip", "netns", "exec", host.hub, sys.executable, "-P", __file__, *devices, *map(str, cable)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as relay:
        try:
            relay.stdout.readline()
            yield
        finally:
            relay.kill()


@contextmanager
def delayed(host, delay_s):
    """Move a host further away for a while."""
    _ip(host, "link add far0 type veth peer name far1", "link set far0 up", "link set far1 up")
    try:
        with _carrying(host, (host.port, "far0"), Cable(delay_s)):
            _ip(host, f"link set {host.port} nomaster", "link set far1 master b0")
            yield
    finally:
        _ip(host, "link del far0", f"link set {host.port} master b0")


def with_cable(host, cable):
    """Put a cable between a new host and its port, to which the faults still apply, for a ``with`` block."""
    near, far = f"{host.port}near", f"{host.port}far"
    _ip(
        host,
        f"link set {host.port} down nomaster",
        f"link set {host.port} name {near} up",
        f"link add {host.port} type veth peer name {far}",
        f"link set {far} up",
        f"link set {host.port} master b0 up",
    )
    return _carrying(host, (near, far), cable)


def carry(devices, cable):
    ends, frames = [socket.socket(socket.AF_PACKET, socket.SOCK_RAW) for _ in devices], deque()
    rng = random.Random(devices[0])
    for end, device in zip(ends, devices, strict=True):
        end.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
        end.bind((device, ALL_PROTOCOLS))
    print("ready", flush=True)
    while True:
        wait_s = max(frames[0][0] - time.monotonic(), 0) if frames else None
        for end in select.select(ends, [], [], wait_s)[0]:
            with suppress(OSError):  # The host has been unplugged.
                frame, (_, _, kind, *_) = end.recvfrom(1 << 17)
                if kind != socket.PACKET_OUTGOING and rng.random() >= cable.loss:
                    due_s = time.monotonic() + cable.delay_s + rng.uniform(0, cable.jitter_s)
                    frames.append((due_s, ends[end is ends[0]], frame))
        while frames and frames[0][0] <= time.monotonic():
            _, end, frame = frames.popleft()
            with suppress(OSError):
                end.send(frame)


if __name__ == "__main__":
    carry(sys.argv[1:3], Cable(*map(float, sys.argv[3:])))
