"""A cluster of the real previous release is upgraded host by host, while that release's client works on."""

import subprocess
import time

import pytest

import crescando
from crescando.errors import CrescandoError
from tests.cluster.nodes.clusters import until
from tests.releases.checkouts import TODAY
from tests.releases.hosts import ADDRESSES, NEW_FORMAT, OLD_FORMAT, running_hosts
from tests.releases.hosts_installations import PREVIOUS, check_imports, checked_out
from tests.releases.loads import PythonLoad
from tests.releases.upgrade_plants import with_appended_field
from tests.scale import full_only, scaled

pytestmark = pytest.mark.slow


@pytest.fixture
def old():
    return checked_out(PREVIOUS)


@pytest.fixture
def new():
    return checked_out(TODAY)


def test_each_checkout_imports_its_own_release(old, new):
    check_imports(old)
    check_imports(new)
    program = "from importlib.metadata import *; print(version('crescando'), distribution('crescando')._path)"
    version, metadata = subprocess.check_output(old.command("-P", "-c", program), text=True).split()
    assert version == PREVIOUS
    assert metadata.startswith(str(old.source))


def test_upgrade_under_a_client_of_the_previous_release(tmp_path, old, new):
    with running_hosts(tmp_path, old, new) as hosts, PythonLoad(hosts) as load:
        hosts.upgrade()
        load.await_progress()
        check_upgrade_is_pending(hosts)

        # The sample saves time by rolling back one host.
        rolled_back = scaled(ADDRESSES[:1], ADDRESSES)
        hosts.restart(old, *rolled_back)
        load.await_progress()
        check_finalization_is_refused(hosts, rolled_back)
        hosts.upgrade()
        load.await_progress()

        outage_started = time.time()
        hosts.kill()
        hosts.start(dict.fromkeys(ADDRESSES, new))
        hosts.await_health()
        outage_ended = time.time()
        load.await_progress()
        check_upgrade_is_pending(hosts)

        hosts.finalize()
        load.await_progress()
        with crescando.connect(hosts.url, tls=hosts.certificate) as store:
            store.sql("CREATE TABLE later (id BIGINT PRIMARY KEY)")
            store.sql("INSERT INTO later VALUES (1)")
        assert hosts.sql(old, "SELECT id FROM later") == [[(1,)]]
        hosts.await_disk_format(NEW_FORMAT)
        hosts.verify()
        check_old_host_is_refused(hosts, ADDRESSES[0])
        load.await_progress()

        load.finish()
        assert not load.failures_outside(outage_started, outage_ended)
        load.check_writes(new)
        check_lost_write_is_found(hosts, load)


def check_upgrade_is_pending(hosts):
    """The nodes still write the old format, and refuse a new client."""
    assert hosts.disk_formats() == {OLD_FORMAT}
    with pytest.raises(CrescandoError) as refusal:
        crescando.connect(hosts.url, tls=hosts.certificate).close()
    for part in (hosts.old.version, hosts.new.version, "crescando upgrade finalize"):
        assert part in str(refusal.value)


def check_finalization_is_refused(hosts, old_addresses):
    output = hosts.run(hosts.new, "upgrade", "finalize", status=2)
    named = {node for address in ADDRESSES for node in hosts.pids(address) if node in output}
    assert named == {node for address in old_addresses for node in hosts.pids(address)}, output
    assert hosts.old.version in output
    check_upgrade_is_pending(hosts)


def check_old_host_is_refused(hosts, address):
    """Each of its nodes reports the newer disk format, and none changes a file."""
    hosts.stop(address)
    before = hosts.stored_files(address)
    hosts.start_refused(address, hosts.old, f"exited: .*format {NEW_FORMAT}")
    assert hosts.stored_files(address) == before


def check_lost_write_is_found(hosts, load):
    with crescando.connect(hosts.url, tls=hosts.certificate) as store:
        store.sql("DELETE FROM orders WHERE number = 0")
    with pytest.raises(AssertionError, match="lost by insert"):
        load.check_writes(hosts.new)


@full_only
def test_upgrade_fails_with_a_field_appended_to_the_old_config(tmp_path, old, new):
    faulty = with_appended_field(new, tmp_path / "faulty")

    def upgrade():
        with (
            running_hosts(tmp_path, old, faulty) as hosts,
            PythonLoad(hosts),
            hosts.spawned(faulty, "upgrade", *hosts.restart_options(faulty)),
        ):
            until(hosts.divergences, "a new router has stopped itself")

    with pytest.raises(AssertionError, match="differs from the majority"):
        upgrade()


def test_appended_field_changes_the_digest_that_routers_compare(tmp_path, old, new):
    """The quick form of the previous test: the planted fault is what would stop a router."""
    program = """if True:
        import sys
        from crescando.routing.store import decode_config
        if len(sys.argv) > 1:
            config = bytes.fromhex(sys.argv[1])
        else:  # Only the previous release founds the cluster.
            from crescando.nodes.clusterfile import read_cluster_file
            from crescando.nodes.recovery.genesis import founding_genesis
            config = founding_genesis(read_cluster_file("cluster.toml")).config
        print(config.hex(), repr(decode_config(config).digest()).encode().hex())
    """

    def run(installation, *arguments):
        return subprocess.check_output(
            installation.command("-P", *arguments), cwd=tmp_path, text=True
        ).split()

    run(old, "-m", "crescando", "hosts", "init", *ADDRESSES)
    config, digest = run(old, "-c", program)
    assert run(new, "-c", program, config) == [config, digest]
    assert run(with_appended_field(new, tmp_path / "faulty"), "-c", program, config) != [config, digest]
