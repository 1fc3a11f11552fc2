"""`crescando.open` reports arguments that would have no effect, before it starts anything."""

import threading

import pytest

import crescando
from crescando.errors import CrescandoError
from crescando.spec import ClusterSpec

EU = {"region": "eu"}


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        ({"spec": {"storages": 2}}, "must be a ClusterSpec"),
        ({"timeout_s": -1}, "timeout"),
    ],
)
def test_invalid_arguments_start_nothing(arguments, problem):
    threads = set(threading.enumerate())
    with pytest.raises(CrescandoError, match=problem):
        crescando.open(**arguments)
    assert set(threading.enumerate()) <= threads


def test_labels_of_later_standbys_apply():
    with pytest.warns(UserWarning, match="unknown node 'spare'") as caught:
        store = crescando.open(labels={"s1": {}, "s2": EU, "spare": EU})
    with store:
        assert [each.filename for each in caught] == [__file__]
        for node in (None, "spare"):
            process = store.cluster.start_storage(node, timeout_s=60)
            assert store.cluster.config().labels_of(process) == EU


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        ({"labels": {"s9": EU}}, "unknown node 's9'"),
        ({"labels": {"s1": EU, "S2": EU}, "storages": 2}, "unknown node 'S2'"),
        ({"labels": {"s1": EU, "s3": EU}, "storages": 2}, "unknown node 's3'"),
        ({"spec": ClusterSpec(labels={"r1": EU})}, "unknown node 'r1'"),
    ],
)
def test_labels_of_an_unknown_node_cause_a_warning(arguments, problem):
    with pytest.warns(UserWarning, match=problem):
        crescando.open(**arguments).close()
