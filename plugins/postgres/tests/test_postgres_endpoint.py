"""Listening addresses, and the options of accepted sockets."""

import asyncio
import socket

import psycopg
import pytest
from crescando_postgres import Endpoint, Server, ServerThread
from crescando_postgres.__main__ import main
from crescando_postgres.endpoint import tls_from_pem
from cryptography.hazmat.primitives import hashes
from postgres_socket import write_certificate

from crescando.errors import SpecError


def has_ipv6():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


def test_all_interfaces_need_a_certificate():
    with pytest.raises(SpecError, match=r"\* is not a loopback address"):
        Endpoint("*:0")


def test_a_star_means_all_interfaces_of_both_families(server, tmp_path):
    endpoint = Endpoint("*:0", **write_certificate(tmp_path, hashes.SHA256()))
    with ServerThread(server.store, endpoint) as running:
        wildcards = {each.getsockname()[0] for each in endpoint.bind()}
        assert wildcards >= ({"0.0.0.0", "::"} if has_ipv6() else {"0.0.0.0"})
        psycopg.connect(running.url).close()
        for host in ["127.0.0.1", *["::1"] * has_ipv6()]:
            with psycopg.connect(running.url, host=host) as connection:
                assert connection.execute("SELECT host(inet_server_addr())").fetchone() == (host,)


def test_a_long_chain_is_loaded_without_a_file(tmp_path):
    files = write_certificate(tmp_path, hashes.SHA256())
    files["certificate"].write_text(files["certificate"].read_text() * 200)
    original = Endpoint(**files).tls

    assert len(original.pem) > 1 << 16
    assert tls_from_pem(original.pem).channel_binding == original.channel_binding


def test_nagles_algorithm_is_off_on_the_loop_of_asyncio(server):
    async def options():
        async with (
            Server(server.store, "127.0.0.1:0") as running,
            await psycopg.AsyncConnection.connect(running.url) as client,
        ):
            accepted = running.shared.backends.get(client.info.backend_pid).output.transport
            return accepted.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)

    assert asyncio.run(options())


@pytest.mark.parametrize(
    ("option", "value", "message"),
    [
        ("--tls", "server.pem", "use --ssl-cert and --ssl-key"),
        ("--client", "reports", "only if --db is a cluster's URL"),
        ("--metrics", "*:9400", "write 0.0.0.0 or [::]"),
    ],
)
def test_an_option_that_would_mislead_is_refused(option, value, message, capsys):
    with pytest.raises(SystemExit):
        main(["--db", ":memory:", option, value])
    assert message in capsys.readouterr().err
