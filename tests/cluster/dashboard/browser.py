"""Headless Chromium, confined to loopback and driven through its DevTools pipe."""

import itertools
import json
import os
import shutil
import signal
import subprocess
from contextlib import contextmanager, suppress
from multiprocessing.connection import wait

from tests.cluster.nodes.clusters import PATIENCE_S, until

CHROMIUM = shutil.which("chromium")
FLAGS = (
    "--headless",
    "--remote-debugging-pipe",
    "--no-sandbox",  # The sandbox is unavailable to root and in most containers.
    "--no-first-run",
    "--no-proxy-server",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-extensions",
    "--disable-background-networking",
    "--disable-component-update",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
)


class Page:
    def __init__(self, process, url):
        self._process, self._buffer, self._ids, self._session = process, b"", itertools.count(), {}
        target = self.call("Target.createTarget", url="about:blank")
        self._session = self.call("Target.attachToTarget", flatten=True, **target)
        self.call("Page.enable")
        self._send("Page.navigate", url=url)
        # Evaluating before the navigation commits would race with it.
        while not self._receive().get("params", {}).get("frame", {}).get("url", "").startswith(url):
            pass

    def _send(self, method, **params):
        request = {"id": next(self._ids), "method": method, "params": params, **self._session}
        self._process.stdin.write(json.dumps(request).encode() + b"\0")
        return request["id"]

    def _receive(self):
        while b"\0" not in self._buffer:
            assert wait([self._process.stdout], PATIENCE_S), "Chromium is not responding"
            chunk = self._process.stdout.read(1 << 16)
            assert chunk, "Chromium has exited"
            self._buffer += chunk
        message, _, self._buffer = self._buffer.partition(b"\0")
        return json.loads(message)

    def call(self, method, **params):
        number = self._send(method, **params)
        while (reply := self._receive()).get("id") != number:
            pass
        assert "result" in reply, reply
        return reply["result"]

    def evaluate(self, expression):
        result = self.call("Runtime.evaluate", expression=expression, returnByValue=True)["result"]
        return result.get("value", result.get("description"))

    def texts(self, selector):
        return self.evaluate(f"[...document.querySelectorAll({selector!r})].map(each => each.textContent)")

    def wait(self, selector, prefix):
        until(
            lambda: any(text.startswith(prefix) for text in self.texts(selector)),
            lambda: f"{prefix!r} in {self.texts(selector)}",
        )


@contextmanager
def browse(url, folder):
    # Chromium reads commands from descriptor 3 and replies on descriptor 4.
    redirect = 'exec "$@" 3<&0 4>&1 </dev/null >&2'
    buses = {f"DBUS_{bus}_BUS_ADDRESS": "disabled:" for bus in ("SYSTEM", "SESSION")}
    with subprocess.Popen(
        ["sh", "-c", redirect, "sh", CHROMIUM, *FLAGS, f"--user-data-dir={folder}", "about:blank"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        bufsize=0,
        env={**os.environ, **buses, "HOME": str(folder)},
        start_new_session=True,
    ) as process:
        try:
            yield Page(process, url)
        finally:
            # It exits and removes its temporary files when the pipe closes.
            process.stdin.close()
            with suppress(subprocess.TimeoutExpired):
                process.wait(5)
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
