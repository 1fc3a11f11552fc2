"""Green threads are refused."""

import queue
import sys
from types import SimpleNamespace

import pytest

import crescando
from crescando.composition.runtime.loop import LoopThread
from crescando.errors import SpecError


@pytest.mark.parametrize(
    ("module", "function", "patched"),
    [
        ("gevent.monkey", "is_module_patched", "threading"),
        ("eventlet.patcher", "is_monkey_patched", "thread"),
    ],
)
def test_green_threads_are_refused_before_anything_is_created(
    monkeypatch, tmp_path, module, function, patched
):
    modules = set()
    monkeypatch.setitem(sys.modules, module, SimpleNamespace(**{function: modules.__contains__}))
    LoopThread("unpatched").stop(5)
    modules.add(patched)
    for start in (lambda: LoopThread("patched"), lambda: crescando.open(tmp_path / "db")):
        with pytest.raises(SpecError, match=module.partition(".")[0]):
            start()
    assert not (tmp_path / "db").exists()


def test_green_queues_are_refused(monkeypatch):
    monkeypatch.setattr(
        queue, "SimpleQueue", type("SimpleQueue", (), {"__module__": "gevent._gevent_cqueue"})
    )
    with pytest.raises(SpecError, match="gevent"):
        LoopThread("patched")
