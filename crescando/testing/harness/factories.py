"""The constructors from which a simulated world builds its processes."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from crescando.consensus.multipaxos.replica import Replica
from crescando.routing.ecast.application import Application
from crescando.routing.ecast.router import Router


@dataclass(frozen=True, slots=True)
class Factories:
    """Constructors of the protocol cores. A test plants a bug by replacing one."""

    router: Callable[..., Router[Any]] = Router
    replica: Callable[..., Replica[Any]] = Replica
    application: Callable[..., Application] = Application
