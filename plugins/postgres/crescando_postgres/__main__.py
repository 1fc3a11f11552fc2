"""The command ``crescando-postgres``."""

from crescando.common.logs import get_logger
from crescando_postgres import hangup

# isort: split
import argparse
import logging
import math
import sys
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from typing import Any

import crescando
from crescando.client.memory import host_memory
from crescando.errors import CrescandoError, DiskError, SpecError
from crescando.spec import ClusterSpec
from crescando_postgres import auth, service
from crescando_postgres.activity import options as monitoring
from crescando_postgres.endpoint import DEFAULT_ADDRESS, Endpoint
from crescando_postgres.follow import command as follow
from crescando_postgres.limits import MIB, Limits
from crescando_postgres.passwords import Password
from crescando_postgres.processes.access import store_address
from crescando_postgres.processes.supervisor import Supervisor
from crescando_postgres.server import Server, connection_url
from crescando_postgres.service import PROGRAM

PASSWORD_VARIABLE = "CRESCANDO_PASSWORD"
READ_ONLY_PASSWORD_VARIABLE = "CRESCANDO_READONLY_PASSWORD"

_STORE_DESCRIPTORS = 128
_PROCESSES_MAX = 256
_SCAN_THREADS_MAX = 1024

_log = get_logger("crescando_postgres")


def _count(text: str) -> int:
    if not (text.isascii() and text.isdigit() and int(text) > 0):
        raise argparse.ArgumentTypeError(f"must be a positive integer, not {text!r}")
    return int(text)


def _count_up_to(limit: int, text: str) -> int:
    if _count(text) > limit:
        raise argparse.ArgumentTypeError(f"must be at most {limit}, not {text}")
    return int(text)


def _n_processes(text: str) -> int:
    if _count_up_to(_PROCESSES_MAX, text) > 1 and sys.platform == "win32":
        raise argparse.ArgumentTypeError("must be 1 on Windows")
    return int(text)


def _seconds(text: str) -> float:
    try:
        if 0 < float(text) < math.inf:
            return float(text)
    except ValueError:
        pass
    raise argparse.ArgumentTypeError(f"must be a positive number of seconds, not {text!r}")


def make_parser() -> argparse.ArgumentParser:
    """Return the parser of the command's options."""
    # Without abbreviations, "--password SECRET" is not taken for --password-file and echoed as a file name.
    parser = follow.Parser(
        prog=PROGRAM, description="Serve a crescando store to PostgreSQL clients.", allow_abbrev=False
    )
    parser.add_argument("--version", action="version", version=f"{PROGRAM} {crescando.__version__}")
    add = parser.add_argument_group("store").add_argument
    add(
        "--db",
        metavar="TARGET",
        help="a data directory (created if missing), a crescando:// URL or :memory:; required unless --check",
    )
    for flag, metavar, default, meaning in (
        ("--tls", "PATH", "certs", "the client's credentials file or its directory"),
        ("--client", "NAME", "app", "the client name, if --tls is a directory"),
        ("--transport", "NAME", "tls", "the cluster's transport plug-in"),
    ):
        add(flag, metavar=metavar, default=default, help=f"with a URL: {meaning} (default: {default})")
    add("--no-reuse", action="store_true", help="without a URL: keep no partial results for later queries")
    add(
        "--scan-threads",
        type=partial(_count_up_to, _SCAN_THREADS_MAX),
        metavar="N",
        help="without a URL: threads for scans and large updates (default: all usable cores)",
    )

    follow.add_options(parser)
    monitoring.add_options(parser)

    add = parser.add_argument_group("connections").add_argument
    add(
        "--listen",
        metavar="HOST:PORT",
        default=DEFAULT_ADDRESS,
        help="the host * means all interfaces, and port 0 a free port; "
        "any address but loopback requires TLS (default: %(default)s)",
    )
    add(
        "--processes",
        type=_n_processes,
        metavar="N",
        default=1,
        help="serve the connections from this many processes (default: %(default)s)",
    )
    add("--ssl-cert", metavar="FILE", help="the server's certificate chain, in PEM format")
    add("--ssl-key", metavar="FILE", help="the certificate's private key, in PEM format")
    add("--require-ssl", action="store_true", help="require TLS on a loopback address too")
    add(
        "--password-file",
        metavar="FILE",
        help=f"the password of {auth.USER} (default: ${PASSWORD_VARIABLE}, or a generated one)",
    )
    add(
        "--readonly-password-file",
        metavar="FILE",
        help=f"the password of {auth.READ_ONLY_USER} (default: ${READ_ONLY_PASSWORD_VARIABLE}, or no login)",
    )

    add = parser.add_argument_group("limits").add_argument
    limits = Limits()
    for flag, parse, value, meaning in (
        ("--max-connections", _count, limits.max_connections, "authenticated connections"),
        ("--max-pending-logins", _count, limits.max_pending_logins, "unauthenticated connections"),
        ("--login-timeout", _seconds, limits.login_timeout_s, "time to authenticate"),
        ("--max-message-mib", _count, limits.max_message_bytes // MIB, "size of one message"),
        ("--max-buffered-mib", _count, limits.max_buffered_bytes // MIB, "total size of large messages"),
        ("--stall-timeout", _seconds, limits.stall_timeout_s, "time for a client to continue a transfer"),
    ):
        add(
            flag,
            type=parse,
            metavar="N" if parse is _count else "SECONDS",
            default=value,
            help=meaning if value is None else f"{meaning} (default: {value:g})",
        )
    return parser


def _fit_descriptors(limits: Limits) -> Limits:
    """Raise the limit on open files, or else allow fewer connections so that the store can open files."""
    if sys.platform == "win32":
        return limits
    import resource

    n_sockets = limits.max_connections + limits.max_pending_logins
    needed = n_sockets + _STORE_DESCRIPTORS
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= needed:
        return limits
    allowed = needed if hard == resource.RLIM_INFINITY else min(needed, hard)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (allowed, hard))
    except OSError, ValueError:
        allowed = soft
    if allowed == needed:
        return limits
    available = max(2, allowed - _STORE_DESCRIPTORS)
    n_pending = min(limits.max_pending_logins, max(1, available // 8, available - limits.max_connections))
    n_connections = min(limits.max_connections, available - n_pending)
    if n_connections < limits.max_connections:
        _log.warning(
            "the limit of %d open files allows only %d connections; raise it with ulimit -n",
            allowed,
            n_connections,
        )
    return replace(limits, max_connections=n_connections, max_pending_logins=n_pending)


def _open_store(args: argparse.Namespace) -> crescando.Store[Any]:
    if not args.db:
        raise SpecError("--db is empty; give a data directory or a crescando:// URL")
    store: crescando.Store[Any]
    if "://" in args.db:
        if args.no_reuse:
            raise SpecError("--no-reuse does not apply to a URL; set storages.reuse in the cluster file")
        if args.scan_threads is not None:
            raise SpecError(
                "--scan-threads does not apply to a URL; set storages.scan_threads in the cluster file"
            )
        store = crescando.connect(args.db, tls=args.tls, client=args.client, transport=args.transport)
    else:
        spec = None if args.scan_threads is None else ClusterSpec(scan_threads=args.scan_threads)
        try:
            store = crescando.open(args.db, spec=spec, reuse=not args.no_reuse)
        except DiskError as error:
            if args.unfollow and "is in use by another store" in str(error):
                raise SpecError(f"{args.db} is in use; stop its server before --unfollow") from None
            raise
        service.share_directory(store)
    return store


def _verify(args: argparse.Namespace, following: follow.Following) -> bool:
    """Compare the tables of the running server, without opening its directory."""
    with crescando.connect(args.db, tls=args.tls, client=args.client, transport=args.transport) as store:
        return following.verify(store)


def _run(args: argparse.Namespace, following: follow.Following) -> None:
    if args.unfollow:
        with _open_store(args) as store:
            following.end(store)
        return
    # Opening the store comes last: it may take long, and it creates the directory.
    owner = Password(args.password_file, PASSWORD_VARIABLE)
    reader = Password(args.readonly_password_file, READ_ONLY_PASSWORD_VARIABLE)
    given, read_only_password = owner.initial, reader.initial
    password = auth.generate_password() if given is None else given
    auth.Logins(password, read_only_password)
    limits = Limits(
        max_connections=args.max_connections,
        max_pending_logins=args.max_pending_logins,
        login_timeout_s=args.login_timeout,
        max_message_bytes=args.max_message_mib * MIB,
        max_buffered_bytes=args.max_buffered_mib * MIB,
        stall_timeout_s=args.stall_timeout,
    )
    limits = _fit_descriptors(limits)
    endpoint = Endpoint(
        args.listen, certificate=args.ssl_cert, key=args.ssl_key, require_tls=args.require_ssl
    )
    endpoint.bind()
    url = connection_url(endpoint, auth.USER, password if given is None else None)
    options: dict[str, Any] = {
        "password": password,
        "read_only_password": read_only_password,
        "limits": limits,
    }
    with closing(endpoint), service.owning(_open_store(args)) as store, ExitStack() as stack:
        server: Server | Supervisor
        if args.processes == 1:
            server = Server(store, endpoint, **options)
        else:
            address = stack.enter_context(store_address(store, args))
            server = Supervisor(store, address, endpoint, args.processes, **options)
        monitoring.apply_options(args, server)
        with following.running(store), hangup.handled_by(lambda: service.reload(server, owner, reader)):
            announce = partial(service.announce, f"listening on {url}")
            if isinstance(server, Supervisor):
                service.tune_interpreter()
                server.run(service.Stop().requested, announce)
            else:
                service.serve(server, service.Stop(), announce, is_embedded="://" not in args.db)


def main(argv: Sequence[str] | None = None) -> int:
    """Run the server until SIGINT, SIGTERM or the end of its store, and return the exit status."""
    parser = make_parser()
    args = parser.parse_args(argv)
    if args.db is None and not args.check:
        parser.error("the following arguments are required: --db")
    for name in () if "://" in (args.db or "") else ("tls", "client", "transport"):
        if getattr(args, name) != parser.get_default(name):
            hint = "; to encrypt the connections of clients, use --ssl-cert and --ssl-key" * (name == "tls")
            parser.error(f"--{name} applies only if --db is a cluster's URL{hint}")
    service.prepare_process()
    # The command itself reports a failed disk, without the stack of the process that noticed it.
    logging.getLogger("crescando.composition.runtime.pump").addFilter(
        lambda x: "stopped: DiskError" not in x.getMessage()
    )
    try:
        host_memory.check_settings()
        if args.check:
            return 0 if follow.check(args) else 1
        following = follow.Following(args)
        if args.verify:
            return 0 if _verify(args, following) else 1
        _run(args, following)
    except (CrescandoError, OSError) as error:
        print(f"{PROGRAM}: error: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
