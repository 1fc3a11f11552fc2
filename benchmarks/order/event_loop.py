"""The event loop that every process of a benchmark uses: the product's own choice."""

import asyncio
from collections.abc import Coroutine
from typing import Any

from crescando.composition.runtime.loop import new_event_loop


def run[T](main: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine to its end."""
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        return runner.run(main)
