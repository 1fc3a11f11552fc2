"""Bandwidth and progress reports in the simulated network."""

import pytest

from tests.transport.test_simulated import Net
from tests.transport.witness import A, B, C, Witness

MB = 1_000_000


class Urgent(str):
    is_urgent = True


class Slow(Net):
    """A and B, with A behind a link of 1 MB/s."""

    def __init__(self, **arguments):
        super().__init__(**arguments)
        self.a, self.b = self.pair()
        self.link = self.network.throttle([A.node], MB)
        self.reports = []
        self.a.channel.watch_progress(lambda: self.reports.append(A))
        self.b.channel.watch_progress(lambda: self.reports.append(B))

    def run_for(self, seconds):
        """Return the processes that saw progress."""
        self.reports.clear()
        self.time.run_until(self.time.now_s() + seconds)
        return set(self.reports)


def test_long_message_reports_progress_at_both_ends_and_only_urgent_ones_overtake_it():
    net = Slow(queue_bytes=MB)
    for message in (bytes(3 * MB), "later", Urgent("first"), Urgent("second")):
        net.a.channel.send(message)
    assert all(net.run_for(0.1) == {A, B} for _ in range(29))
    assert net.b.messages() == ["first", "second"]
    net.run_for(0.2)
    assert net.b.messages()[2:] == [bytes(3 * MB), "later"]
    assert net.link.n_bytes == net.network.n_bytes == pytest.approx(3 * MB, rel=0.001)
    assert not net.run_for(1)


@pytest.mark.parametrize("fault", ["sender", "receiver", "cut"])
def test_hung_process_or_cut_link_reports_no_progress(fault):
    net = Slow()
    net.a.channel.send(bytes(3 * MB))
    net.run_for(0.5)
    if fault == "cut":
        net.network.faults.cut.add((A, B))
    else:
        net.network.stall(A if fault == "sender" else B)
    net.run_for(0.01)
    assert not net.run_for(1)
    net.network.wake(A)
    net.network.wake(B)
    net.network.heal(resets=False, cut=[(A, B)])
    assert net.run_for(3) == {A, B}
    assert len(net.b.messages()) == 1


def test_connections_of_a_host_share_a_rate_that_can_change():
    net = Slow()
    to_b, c = net.a.channel, Witness(net, C)
    net.network.connect(A, C)
    net.settle()
    to_b.send(bytes(2 * MB))
    c.channel.other.send(bytes(2 * MB))
    net.run_for(3)
    assert not net.b.messages() + c.messages()
    net.link.bytes_per_s = 10 * MB
    net.run_for(0.2)
    assert len(net.b.messages()) == len(c.messages()) == 1
