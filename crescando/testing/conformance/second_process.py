"""Replay the random walks of `check_config` in a second Python process, whose ``hash()`` differs.

The parent sends each walk's initial Config and messages. The child, which is this module run as a program,
imports the plug-in's class and returns its decisions as strings.
"""

import os
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from importlib import import_module
from typing import Any

import msgspec

from crescando.common.children import python_command
from crescando.routing.batch import Message
from crescando.testing.conformance.decisions import decide
from crescando.testing.conformance.rules import ConformanceError

LIMIT_S = 300.0


@dataclass(slots=True)
class WalkRecord:
    """One walk: its encoded initial Config, its messages, and the decision on each."""

    genesis: bytes
    messages: list[Message] = field(default_factory=list)
    decisions: list[str] = field(default_factory=list)


class _WalkInput(msgspec.Struct, array_like=True):
    genesis: bytes
    messages: tuple[Message, ...]


class _ReplayRequest(msgspec.Struct, array_like=True):
    module: str
    name: str
    walks: tuple[_WalkInput, ...]


_ENCODER = msgspec.msgpack.Encoder()
_REQUESTS = msgspec.msgpack.Decoder(_ReplayRequest)
_REPLIES = msgspec.msgpack.Decoder(list[list[str]])


def replay_in_subprocess(kind: type[Any], walks: Sequence[WalkRecord]) -> None:
    """Replay walks in a second process and compare the decisions.

    Raises
    ------
    ConformanceError
        If the second process fails or decides differently.
    ValueError
        If it cannot import the class.
    """
    if kind.__module__ == "__main__" or "<" in kind.__qualname__:
        raise ValueError(
            f"{kind.__qualname__} cannot be imported by a second process: put it in a module, or pass "
            "elsewhere=False"
        )
    request = _ReplayRequest(
        kind.__module__, kind.__qualname__, tuple(_WalkInput(w.genesis, tuple(w.messages)) for w in walks)
    )
    # Choose a hash seed that differs from this process's.
    seed = "1" if os.environ.get("PYTHONHASHSEED") != "1" else "2"
    environment = {
        **os.environ,
        "PYTHONHASHSEED": seed,
        "PYTHONPATH": os.pathsep.join(filter(None, sys.path)),
    }
    done = subprocess.run(
        python_command(__name__),
        input=_ENCODER.encode(request),
        capture_output=True,
        timeout=LIMIT_S,
        env=environment,
        check=False,
    )
    if done.returncode != 0:
        text = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise ConformanceError("second process", f"the random walks failed in the second process: {text}")
    for seed_of_walk, (walk, found) in enumerate(zip(walks, _REPLIES.decode(done.stdout), strict=True)):
        for message, here, there in zip(walk.messages, walk.decisions, found, strict=True):
            if here != there:
                raise ConformanceError(
                    "second process", f"it decides {there}, not {here}", f"seed {seed_of_walk}, {message}"
                )


def main() -> None:
    """Read walks from standard input and write the decisions to standard output."""
    request = _REQUESTS.decode(sys.stdin.buffer.read())
    kind: Any = import_module(request.module)
    for part in request.name.split("."):
        kind = getattr(kind, part)
    replies = []
    for walk in request.walks:
        config = kind.decode(walk.genesis)
        decisions = []
        for message in walk.messages:
            decision = decide(config, message)
            decisions.append(decision.describe())
            config = decision.after
        replies.append(decisions)
    sys.stdout.buffer.write(_ENCODER.encode(replies))


if __name__ == "__main__":
    main()
