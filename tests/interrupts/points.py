"""Raise `KeyboardInterrupt` at a chosen point of a call.

Python delivers a signal that arrives in any line at the next function entry, return from a call or backward
jump. Those are the points, so together they cover every line.
"""

import dis
import gc
import inspect
import sys
from collections import Counter
from functools import cache
from itertools import pairwise
from typing import NamedTuple

ENTRY = -1


class Point(NamedTuple):
    """An instruction of a function, when that is called from one place."""

    code: object
    offset: int
    caller: object
    caller_offset: int


@cache
def checking_offsets(code):
    """Return the instructions before which an exception has the effect of a signal."""
    entries = dis.Bytecode(code).exception_entries

    def handler(instruction):
        return next((each.target for each in entries if each.start <= instruction.offset < each.end), None)

    return {
        current.offset
        for previous, current in pairwise(dis.get_instructions(code))
        if current.opname == "JUMP_BACKWARD"
        or (
            previous.opname in ("CALL", "CALL_KW", "CALL_FUNCTION_EX")
            and handler(previous) == handler(current)
            and not current.is_jump_target
        )
    }


def _trace(action, visit, only=None):
    def at(frame, offset):
        visit(Point(frame.f_code, offset, frame.f_back.f_code, frame.f_back.f_lasti))

    def on_instruction(frame, event, _):
        if event == "opcode" and frame.f_lasti in checking_offsets(frame.f_code):
            at(frame, frame.f_lasti)
        return on_instruction

    def on_call(frame, _event, _):
        if only is not None and frame.f_code is not only:
            return None
        # An error of the tracer would end a generator without running its handlers.
        if not frame.f_code.co_flags & (inspect.CO_GENERATOR | inspect.CO_COROUTINE):
            at(frame, ENTRY)
        frame.f_trace = on_instruction  # Python instruments the opcodes only of a frame that has a tracer.
        frame.f_trace_opcodes, frame.f_trace_lines = True, False
        return on_instruction

    gc.disable()  # The finalizers of other tests are not part of the call.
    sys.settrace(on_call)
    try:
        action()
    finally:
        sys.settrace(None)
        gc.enable()


def points_of(action):
    """Return how often a call passes each point."""
    passed = []
    _trace(action, passed.append)
    return Counter(passed)


def interrupt_at(point, n_passes, action):
    """Interrupt a call when it reaches a point after `n_passes` earlier passes."""

    def visit(reached):
        nonlocal n_passes
        if reached == point:
            n_passes -= 1
            if n_passes < 0:
                raise KeyboardInterrupt

    _trace(action, visit, point.code)
