"""The Unix-socket transport: conformance, peers, socket files and real stores."""

import asyncio
import fcntl
import os
import socket
import stat
import sys

import pytest
from crescando_unix import UnixTransport

import crescando
from crescando.certificates import Authority
from crescando.errors import PluginError, RefusedError, SessionRefusedError
from crescando.testing.acceptance import check_flights, launched
from crescando.testing.conformance.transport import check_transport
from crescando.transport import NetworkContext, SocketLimits

ADDRESS = ("127.0.0.1", 7000)
OTHER_USER = os.geteuid() + 1

# Omits its own check, so that the listener's is the one under test.
OTHER_PROCESS = """
import asyncio, sys
from crescando.transport import NetworkContext, SocketLimits
from crescando_unix import UnixTransport

class Trusting(UnixTransport):
    def check_peer(self, connected):
        return ""

async def main():
    limits = SocketLimits(handshake_s=60)
    context = NetworkContext(asyncio.get_running_loop(), (None, None), None, limits=limits)
    await Trusting(context, directory=sys.argv[1]).ask(("127.0.0.1", 7000))

asyncio.run(main())
"""


@pytest.fixture
def directory(tmp_path):
    """A path longer than a socket address can hold."""
    return tmp_path / ("sockets" * 20)


@pytest.fixture
def runner():
    with asyncio.Runner() as runner:
        yield runner


@pytest.fixture
def create(runner, directory):
    created = []

    def create(**options):
        context = NetworkContext(runner.get_loop(), (None, None), None, limits=SocketLimits(handshake_s=60))
        created.append(UnixTransport(context, directory=str(directory), **options))
        return created[-1]

    yield create
    for transport in created:
        transport.close()
    for _ in range(10):
        runner.run(asyncio.sleep(0))


def test_conformance(directory):
    check_transport(crescando.plugin("unix", directory=str(directory)))

    assert list(directory.iterdir()) == []


def test_another_process_is_refused_without_certificates(create, runner, directory, caplog):
    async def ask():
        await create().listen(ADDRESS)
        child = await asyncio.create_subprocess_exec(
            sys.executable, "-c", OTHER_PROCESS, directory, stderr=asyncio.subprocess.PIPE
        )
        return (await child.communicate())[1].decode()

    assert "SessionRefusedError" in runner.run(ask())
    assert "accepts no other process without certificates" in caplog.text


def test_another_user_is_accepted_only_if_listed(create, monkeypatch):
    me = os.geteuid()
    monkeypatch.setattr(os, "geteuid", lambda: OTHER_USER)
    ours, theirs = socket.socketpair()

    with ours, theirs:
        assert f"does not accept user {me}" in create().check_peer(ours)
        assert create(users=[me]).check_peer(ours) == ""


@pytest.mark.parametrize(("users", "modes"), [([], [0o700, 0o600]), ([OTHER_USER], [0o711, 0o666])])
def test_permissions(create, runner, directory, users, modes):
    runner.run(create(users=users).listen(ADDRESS))

    assert [stat.S_IMODE(path.stat().st_mode) for path in (directory, directory / "7000.sock")] == modes


@pytest.mark.parametrize("mode", [0o770, 0o1777])
def test_a_writable_directory_is_refused(create, runner, directory, mode):
    earlier = create()
    directory.mkdir()
    directory.chmod(mode)

    for use in (
        create,
        lambda: runner.run(earlier.listen(ADDRESS)),
        lambda: runner.run(earlier.ask(ADDRESS)),
    ):
        with pytest.raises((OSError, SessionRefusedError), match="writable by other users"):
            use()


def test_another_users_directory_is_refused(create, directory, monkeypatch):
    directory.mkdir(0o700)
    status = directory.stat()

    with monkeypatch.context() as patch:
        patch.setattr(os, "fstat", lambda _: os.stat_result((*status[:4], OTHER_USER, *status[5:])))
        with pytest.raises(PermissionError, match=f"belongs to user {OTHER_USER}"):
            create()


def test_a_symbolic_link_is_refused(create, directory, tmp_path):
    directory.symlink_to(tmp_path)

    with pytest.raises(OSError, match="is a symbolic link"):
        create()


def test_a_stale_socket_is_replaced_but_a_live_one_is_not(create, runner, directory, monkeypatch):
    directory.mkdir(0o700)
    monkeypatch.chdir(directory)
    with socket.socket(socket.AF_UNIX) as crashed:
        crashed.bind("7000.sock")
    first, second = create(), create()

    runner.run(first.listen(ADDRESS))
    with pytest.raises(OSError, match=r"sockets/7000\.sock: the address is in use"):
        runner.run(second.listen(ADDRESS))
    second.close()

    assert runner.run(create().ask(ADDRESS)) == ()


def test_listening_waits_for_a_process_that_is_binding(create, runner, directory):
    async def listen():
        directory.mkdir(0o700)
        held = os.open(directory, os.O_RDONLY)
        fcntl.flock(held, fcntl.LOCK_EX)
        listening = asyncio.create_task(create().listen(ADDRESS))
        await asyncio.sleep(0)
        meanwhile = list(directory.iterdir())
        os.close(held)
        return meanwhile, await listening

    assert runner.run(listen()) == ([], ADDRESS)


def test_other_files_are_never_removed(create, runner, directory):
    first, file = create(), directory / "7000.sock"
    runner.run(first.listen(ADDRESS))
    (directory / "notes").write_text("keep")
    (directory / "notes").replace(file)

    first.close()
    with pytest.raises(OSError, match="not a socket"):
        runner.run(create().listen(ADDRESS))

    assert file.read_text() == "keep"


def test_a_missing_socket_is_named_and_can_be_retried(create, runner):
    with pytest.raises(SessionRefusedError, match=r"sockets/7000\.sock: No such file") as caught:
        runner.run(create().ask(ADDRESS))

    assert not caught.value.is_permanent


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"directory": "run"}, "absolute path"),
        ({"directory": 5}, "absolute path"),
        ({"users": "root"}, "must be a list"),
        ({"users": ["no such user"]}, "does not exist"),
        ({"folder": "run"}, "folder"),
    ],
)
def test_a_store_reports_bad_options(directory, options, problem):
    with pytest.raises(PluginError, match=f"transport plug-in 'unix'.*{problem}"):
        crescando.open(transport=crescando.plugin("unix", **({"directory": str(directory)} | options)))


def test_an_embedded_store_serves_flights(directory):
    with crescando.open(transport=crescando.plugin("unix", directory=str(directory))) as store:
        check_flights(store)
        assert [path.is_socket() for path in directory.iterdir()] == [True]

    assert list(directory.iterdir()) == []


def test_a_served_store_checks_the_admin_privilege(directory, tmp_path):
    unix = crescando.plugin("unix", directory=str(directory))
    authority = Authority.create(tmp_path / "certs")

    with crescando.open(transport=unix) as store:
        standby = store.cluster.start_storage(timeout_s=60)
        url = store.serve("127.0.0.1:0", tls=authority.folder)
        with crescando.connect(
            url, tls=authority.issue("client/app"), transport=unix, connect_s=60
        ) as client:
            check_flights(client, rows=100)
            with pytest.raises(RefusedError, match="lacks the privilege"):
                client.cluster.expand(standby).result(60)


@pytest.mark.full
def test_a_launched_store_serves_flights(directory, tmp_path):
    settings = f"""
        [cluster]
        replication = 1
        transport = "unix"
        [options.transport]
        directory = "{directory}"
        [routers]
        count = 1
        [storages]
        count = 1
        [supers]
        count = 1
        [supervision]
        suspicion_s = 30
    """
    with launched(tmp_path, settings, transport=crescando.plugin("unix", directory=str(directory))) as store:
        check_flights(store)
        assert [path.is_socket() for path in directory.iterdir()] == [True] * 3
