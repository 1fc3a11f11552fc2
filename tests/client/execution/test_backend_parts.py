"""No method of a backend escapes the refusals of a read-only session, or the order of a session."""

from annotationlib import Format, get_annotations
from functools import partial
from inspect import isfunction
from types import SimpleNamespace
from typing import get_protocol_members, is_protocol

import pytest

import crescando
from crescando.client.execution import backend
from crescando.client.execution.backend import PARTS, Backend
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.subsessions import ReadOnlyDispatcher, ReadOnlyRootDispatcher
from crescando.client.transactions.atomic.order import SessionOrder
from crescando.common.threads import Future
from crescando.errors import ReadOnlyError

# A new method must be entered here. If it is refused or held, it needs the mark `changing` or `ordered`.
REFUSED_AND_HELD = {
    "ddl": "add_column create_table drop_column drop_table redefine rename_column",
    "drafts": "publish stage",
    "loads": "begin",
}
REFUSED = {
    "drafts": "publication",
    "loads": "abort close renew",
    "sequences": "claim_values expire_reserves fix_start set_last_value take_values",
}
HELD = {"config": "follow", "snapshots": "pin take"}
PASSED = {
    "catalog": "current forget_lost note_published refresh",
    "config": "borders has_lost_table holders ring_members set_lock",
    "drafts": "defer_table preview withdraw_tables",
    "loads": "job_writes",
    "out_of_band": "ask ask_room explain",
    "partitioners": "check",
    "sequences": "counter_states expected_values reserved",
    "snapshots": "ask before_handover confirm keep pin_for_pages release restrict",
}
OWN_METHODS = """
    approximate_rows call_later cancel close flush hand_over is_guest is_in_flight is_silent outage read_now
    responding_storages scan_now session_timeout submit_batch take_number throttle watch
"""


def listed(*tables):
    return {(part, name) for each in tables for part, names in each.items() for name in names.split()}


def methods_of(protocol):
    return {name for name in get_protocol_members(protocol) if isfunction(getattr(protocol, name, None))}


METHODS = sorted((part, name) for part, protocol in PARTS.items() for name in methods_of(protocol))


class Recorder:
    """A backend that records the calls of its parts. The work for the store's thread waits in `handed`."""

    def __init__(self):
        self.calls, self.handed = [], []
        self.hand_over, self.submit_batch = self.handed.append, None
        for part, protocol in PARTS.items():
            methods = {name: partial(self._record, part, name) for name in methods_of(protocol)}
            setattr(self, part, SimpleNamespace(**methods))

    def _record(self, part, name, *arguments, **options):
        self.calls.append((part, name, arguments, options))
        done = Future()
        done.set_result(name)
        return done


def test_every_method_of_a_part_is_classified():
    assert set(METHODS) == listed(REFUSED_AND_HELD, REFUSED, HELD, PASSED)


def test_new_requests_belong_to_a_known_part():
    """The wrappers intercept the backend's own methods one by one, and find the others through `PARTS`."""
    assert methods_of(Backend) == set(OWN_METHODS.split())
    # The annotations are not evaluated, since some of their names are imported only for type checkers.
    types = get_annotations(Backend, format=Format.STRING)
    for name, each in vars(Backend).items():
        if isinstance(each, property):
            types[name] = get_annotations(each.fget, format=Format.STRING)["return"]
    classes = {name: getattr(backend, each, None) for name, each in types.items()}
    assert {name: each for name, each in classes.items() if is_protocol(each)} == PARTS


def test_parts_implement_their_protocols():
    with crescando.open() as store:
        for part, protocol in PARTS.items():
            assert get_protocol_members(protocol) <= set(dir(getattr(store._dispatcher.backend, part)))


@pytest.mark.parametrize("is_store", [True, False], ids=["store", "subsession"])
def test_a_read_only_session_refuses_exactly_the_changes(is_store):
    inner, refused = Recorder(), set()
    dispatcher = (
        ReadOnlyRootDispatcher(inner, 1.0) if is_store else ReadOnlyDispatcher(Dispatcher(inner), 1.0)
    )
    for part, name in METHODS:
        try:
            getattr(getattr(dispatcher.backend, part), name)(1, option=2)
        except ReadOnlyError:
            refused.add((part, name))
    assert refused == listed(REFUSED_AND_HELD, REFUSED)
    assert inner.calls == [(*each, (1,), {"option": 2}) for each in METHODS if each not in refused]


def test_requests_wait_behind_the_held_work_of_their_session():
    inner, held = Recorder(), listed(REFUSED_AND_HELD, HELD)
    order = SessionOrder(Dispatcher(inner))
    futures = [getattr(getattr(order, part), name)(1, option=2) for part, name in METHODS]
    assert [each[:2] for each in inner.calls] == [each for each in METHODS if each not in held]

    inner.calls.clear()
    inner.handed.pop()()

    assert inner.calls == [(*each, (1,), {"option": 2}) for each in METHODS if each in held]
    assert [each.result(0) for each in futures] == [name for _, name in METHODS]
