"""Delay a host's packets without netem: a process carries the frames between its cable and the bridge."""

import select
import socket
import subprocess
import sys
import time
from collections import deque
from contextlib import contextmanager, suppress

ALL_PROTOCOLS = 3
SOL_PACKET, PACKET_VNET_HDR = 263, 15
"""With this option, a frame keeps the checksums and the segmentation that the kernel has deferred."""


@contextmanager
def delayed(host, delay_s):
    def ip(commands):
        subprocess.run(["ip", "-n", host.hub, "-b", "-"], input=commands, text=True, check=True)

    ip("link add far0 type veth peer name far1\nlink set far0 up\nlink set far1 up\n")
    command = [
        "ip",
        "netns",
        "exec",
        host.hub,
        sys.executable,
        "-P",
        __file__,
        host.port,
        "far0",
        str(delay_s),
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as relay:
        try:
            relay.stdout.readline()
            ip(f"link set {host.port} nomaster\nlink set far1 master b0\n")
            yield
        finally:
            relay.kill()
            ip(f"link del far0\nlink set {host.port} master b0\n")


def carry(devices, delay_s):
    ends, frames = [socket.socket(socket.AF_PACKET, socket.SOCK_RAW) for _ in devices], deque()
    for end, device in zip(ends, devices, strict=True):
        end.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
        end.bind((device, ALL_PROTOCOLS))
    print("ready", flush=True)
    while True:
        wait_s = max(frames[0][0] - time.monotonic(), 0) if frames else None
        for end in select.select(ends, [], [], wait_s)[0]:
            frame, (_, _, kind, *_) = end.recvfrom(1 << 17)
            if kind != socket.PACKET_OUTGOING:
                frames.append((time.monotonic() + delay_s, ends[end is ends[0]], frame))
        while frames and frames[0][0] <= time.monotonic():
            _, end, frame = frames.popleft()
            with suppress(OSError):
                end.send(frame)


if __name__ == "__main__":
    carry(sys.argv[1:3], float(sys.argv[3]))
