"""The application's interface to certification, in memory and over loopback TLS."""

import queue
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest
from crescando_groups import join, local
from crescando_groups.certification import PROTOCOLS, FullCertification, GenuineCertification, Items
from crescando_groups.genuine import Timestamps

from crescando.errors import ClosedError, ConflictError, DeadlineError, SpecError
from crescando.tools.cli.main import main

GROUPS = {"eu": ["a", "b"], "us": ["c"]}
PLACEMENT = {"eu/": "eu", "us/": "us"}


@pytest.fixture(scope="module")
def certs(tmp_path_factory):
    folder = str(tmp_path_factory.mktemp("certification") / "certs")
    assert main(["certs", "init", "--dir", folder]) == 0
    assert main(["certs", "issue", "--dir", folder, "member/a", "member/b", "member/c"]) == 0
    return folder


@pytest.fixture
def members():
    with local(GROUPS, protocol=GenuineCertification, placement=PLACEMENT) as members:
        yield members


def increment(items, reads):
    for _ in range(1000):
        with suppress(ConflictError):
            with items.begin() as transaction:
                transaction.read(reads)
                transaction.write("n", b"%d" % (int(transaction.read("n") or 0) + 1))
            return


@pytest.mark.parametrize("protocol", PROTOCOLS, ids=lambda each: each.name)
def test_concurrent_increments_over_tls(protocol, certs):
    options = {} if protocol is FullCertification else {"placement": PLACEMENT}
    addresses, items = dict.fromkeys("abc", "127.0.0.1:0"), {}
    commits = {me: queue.SimpleQueue() for me in "abc"}
    reads = ["us/x", "us/x", "eu/x"] if protocol.allows_remote_items else ["eu/x", "eu/x", "us/x"]
    with ThreadPoolExecutor(3) as pool, ExitStack() as stack:
        for me in "abc":
            group = join(me, GROUPS, addresses, tls=certs, protocol=protocol, **options)
            stack.callback(group.close, 0)
            addresses[me], items[me] = group.address, Items(group, on_commit=commits[me].put)
        list(pool.map(increment, [*items.values()] * 2, reads * 2))
        for me in "abc":
            assert [commits[me].get(timeout=30) for _ in range(6)] == [{"n": b"%d" % n} for n in range(1, 7)]


def test_a_stale_read_conflicts(members):
    items = Items(members["a"])
    writer, reader = items.begin(), items.begin()
    assert writer.read("x") is None
    assert reader.read("x") is None
    writer.write("y", b"lost")
    assert writer.read("y") == b"lost"
    with items.begin() as other:
        other.write("x", b"1")
    assert writer.read("x") is None
    for transaction in (writer, reader):
        with pytest.raises(ConflictError):
            transaction.commit()
    assert items.begin().read("y") is None


def test_rollback_deletion_and_a_failing_callback(members, caplog):
    items = Items(members["a"], on_commit=lambda writes: 1 / 0)
    with items.begin() as transaction:
        transaction.write("x", b"1")
    with suppress(KeyError), items.begin() as transaction:
        transaction.write("x", b"2")
        raise KeyError
    with items.begin() as transaction:
        assert transaction.read("x") == b"1"
        transaction.write("x", None)
    assert items.begin().read("x") is None
    assert "on_commit callback" in caplog.text


def test_misuse_is_reported(members):
    transaction = Items(members["a"]).begin()
    with pytest.raises(SpecError, match="does not hold item 'us/x'"):
        transaction.read("us/x")
    with pytest.raises(SpecError, match="must be bytes"):
        transaction.write("x", "1")
    with pytest.raises(SpecError, match="must be a string"):
        transaction.read(1)
    transaction.commit()
    with pytest.raises(ClosedError, match="has ended"):
        transaction.read("x")
    with (
        local({"g": ["a"]}, protocol=Timestamps) as other,
        pytest.raises(SpecError, match="does not certify"),
    ):
        Items(other["a"])


@pytest.mark.parametrize(("timeout_s", "error"), [(0.2, DeadlineError), (30.0, ClosedError)])
def test_a_blocked_commit_ends_on_timeout_or_close(members, timeout_s, error):
    members["c"].close(0)
    transaction = Items(members["a"], timeout_s=timeout_s).begin()
    transaction.write("x", b"1")
    with ThreadPoolExecutor(1) as pool:
        commit = pool.submit(transaction.commit)
        if error is ClosedError:
            with pytest.raises(TimeoutError):
                commit.result(0.1)
            members["a"].close(0)
        with pytest.raises(error):
            commit.result(20)
