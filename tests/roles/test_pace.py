"""What counts as evidence that a process is slow."""

import pytest

from crescando.process import Usage
from crescando.roles.supervisor.detector import FailureDetector, SuperTiming
from crescando.roles.supervisor.pace import Pace
from crescando.types import ProcessId

S1, S2, S3 = PEERS = [ProcessId("storage", f"s{i}") for i in (1, 2, 3)]


def found_slow_s(
    delay_s, *, peers_too=False, cpu_share=0.0, is_bulk=False, warm_at_s=0, nodes_per_core=1, cycle_s=0
):
    """Return when s3 is found slow, if ever. From time 1 on, `delay_s` returns the delay of each ping."""
    pace, replies = Pace(SuperTiming()), []
    for sent_s in (tick / 10 for tick in range(80)):
        for peer in PEERS:
            is_delayed = sent_s >= 1 and (peers_too or peer == S3)
            replies.append((sent_s + 0.001 + (delay_s(sent_s) if is_delayed else 0), sent_s, peer))
    for now_s, sent_s, peer in sorted(each for each in replies if each[0] < 8):
        if is_bulk:
            pace.on_bulk(now_s)
        pace.on_reply(
            peer,
            sent_s,
            Usage(
                now_s * cpu_share * (peer == S3), is_warming=now_s < warm_at_s, nodes_per_core=nodes_per_core
            ),
            now_s,
            cycle_s,
        )
        pace.retain(PEERS, now_s)
        if pace.slowness(S3, now_s):
            return now_s - 1
    return None


def stutter(sent_s):
    return -sent_s % 0.28


@pytest.mark.parametrize(
    "delay_s",
    [stutter, lambda _: 0.3, lambda sent_s: 0.5 if sent_s < 1.05 else 100],
    ids=["stutter", "queue", "congestion"],
)
def test_slow_process_is_found(delay_s):
    assert found_slow_s(delay_s) < 2.5
    assert found_slow_s(delay_s, peers_too=True) is None


def test_explained_delays_are_no_evidence():
    assert found_slow_s(stutter, cpu_share=0.5) is None
    assert found_slow_s(stutter, is_bulk=True) is None
    assert found_slow_s(stutter, cycle_s=1) is None
    assert found_slow_s(lambda _: 0.09) is None
    assert found_slow_s(lambda sent_s: max(3.5 - sent_s, 0)) is None


def test_nodes_that_share_a_core_may_stall_longer():
    assert found_slow_s(stutter, nodes_per_core=8) is None
    assert found_slow_s(lambda sent_s: -sent_s % 0.9, nodes_per_core=8) < 4


def test_a_process_is_judged_only_once_it_has_loaded_its_kernels():
    assert 3 < found_slow_s(stutter, warm_at_s=4) < 5.5


@pytest.mark.parametrize(
    "end_grace",
    [
        lambda detector: detector.on_response(S2, 0),
        lambda detector: [detector.on_refused(S2) for _ in range(3)],
        lambda detector: detector.on_report([S2], [], 0),
    ],
    ids=["responded", "refused", "lagging"],
)
def test_a_storage_node_has_longer_for_its_first_response(end_grace):
    detector = FailureDetector(SuperTiming())
    detector.set_members(PEERS, 0, are_nodes=True)
    end_grace(detector)

    def overdue(now_s):
        return [each for each in PEERS if detector.is_overdue(detector.members[each], now_s)]

    assert (overdue(4), overdue(16)) == ([S2], PEERS)
