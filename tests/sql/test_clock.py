import sys
from contextvars import copy_context

import pytest

from crescando.sql.clock import ACTUAL, CLOCK, Clock


def test_ctrl_c_does_not_leave_the_time_of_a_statement_in_its_thread():
    def interrupt(frame, event, function):
        if event == "c_return" and function == CLOCK.set:
            raise KeyboardInterrupt

    context = copy_context()
    sys.setprofile(interrupt)
    try:
        with pytest.raises(KeyboardInterrupt):
            context.run(Clock().started().run, int)
    finally:
        sys.setprofile(None)

    assert context.run(CLOCK.get) is ACTUAL
