"""``crescando certs``: create a CA, and issue, check and renew TLS certificates, using `certificates`."""

import argparse
import datetime
import json
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

from crescando.errors import SpecError

if TYPE_CHECKING:
    from crescando.certificates import Authority, Finding

DEFAULT_DIR = Path("certs")

ADMIN_NODE = "client/admin"
"""The administrator certificate that is issued with a new authority."""


def register(commands: Any) -> None:
    certs = commands.add_parser(
        "certs",
        help="create, check and renew TLS certificates",
        description="Manage the cluster's certificate authority (CA). Each node gets one file with its "
        "private key, its certificate and the trusted CA. Running processes reload a changed "
        "file automatically.",
    )
    actions = certs.add_subparsers(dest="action", required=True, title="commands")
    common = argparse.ArgumentParser(add_help=False)
    common.add_argument(
        "--dir", type=Path, default=DEFAULT_DIR, help=f"certificate directory (default: {DEFAULT_DIR})"
    )
    common.add_argument("--json", action="store_true", help="print the result as one JSON object")

    init = actions.add_parser(
        "init", parents=[common], help="create a certificate authority and an administrator certificate"
    )
    init.add_argument(
        "--cluster", default=None, help="cluster name; must match the cluster file (default: crescando)"
    )
    init.set_defaults(run=_init)

    issue = actions.add_parser("issue", parents=[common], help="issue certificates with new private keys")
    issue.add_argument(
        "names",
        nargs="+",
        metavar="ROLE/NODE",
        help="processes to issue certificates for, such as storage/s1 or client/app",
    )
    issue.add_argument(
        "--together", type=Path, metavar="FILE", help="write one certificate for all the names to FILE"
    )
    issue.add_argument(
        "--admin", action="store_true", help="allow the named clients to administer the cluster"
    )
    issue.add_argument(
        "--days",
        type=float,
        default=None,
        help="validity period in days, at most 3650 (default: until the CA expires)",
    )
    issue.set_defaults(run=_issue)

    check = actions.add_parser(
        "check", parents=[common], help="validate certificate files; exit with status 1 if any is unusable"
    )
    check.add_argument(
        "files", nargs="*", type=Path, help="files to check (default: all node and client files in --dir)"
    )
    check.set_defaults(run=_check)

    rotate = actions.add_parser("rotate", parents=[common], help="renew the certificates that are due")
    rotate.add_argument("--all", action="store_true", help="renew all certificates regardless of age")
    rotate.add_argument(
        "--authority",
        action="store_true",
        help="run the next of the three steps that replace the CA; distribute the files after each step",
    )
    rotate.set_defaults(run=_rotate)


def _certificates() -> Any:
    """Import `certificates` on demand, so that building the parser does not load ``cryptography``."""
    from crescando import certificates

    return certificates


def _init(args: argparse.Namespace) -> int:
    certificates = _certificates()
    options = {} if args.cluster is None else {"cluster": args.cluster}
    authority = certificates.Authority.create(args.dir, **options)
    first = authority.issue(*certificates.with_right(ADMIN_NODE))
    _print_result(
        args,
        {"cluster": authority.cluster, "folder": str(args.dir), "issued": [str(first)]},
        f"created a certificate authority for cluster {authority.cluster!r} in {args.dir}; keep this "
        "directory private",
        f"{first}: {ADMIN_NODE} (cluster administrator)",
    )
    return 0


def _issue(args: argparse.Namespace) -> int:
    certificates = _certificates()
    authority = certificates.Authority(args.dir)
    lifetime = lifetime_of(args.days)
    names = [certificates.with_right(name) if args.admin else (name,) for name in args.names]
    if args.together is not None:
        together = [name for each in names for name in each]
        issued = {authority.issue(*together, path=args.together, lifetime=lifetime): ", ".join(together)}
    else:
        issued = {authority.issue(*each, lifetime=lifetime): ", ".join(each) for each in names}
    _print_result(
        args,
        {"issued": list(map(str, issued))},
        *(f"{path}: {names}" for path, names in issued.items()),
    )
    return 0


def lifetime_of(days: float | None) -> datetime.timedelta | None:
    """Return the value of ``--days``, or raise `SpecError`."""
    if days is None:
        return None
    if not 0 < days <= 3650:
        raise SpecError(f"--days must be greater than 0 and at most 3650, not {days:g}")
    return datetime.timedelta(days=days)


def _check(args: argparse.Namespace) -> int:
    certificates = _certificates()
    files: list[Path] = args.files or certificates.node_files(args.dir)
    if not files:
        raise SpecError(f"no certificate files found in {args.dir}; run: crescando certs issue ROLE/NODE")
    findings: list[Finding] = [certificates.check(path) for path in files]
    _print_result(args, {"files": [_to_json(finding) for finding in findings]}, *map(_to_line, findings))
    return 1 if any(finding.fault for finding in findings) else 0


def _to_json(finding: Finding) -> dict[str, object]:
    return {
        "file": str(finding.path),
        "names": list(finding.names),
        "serial": finding.serial,
        "expires": finding.expires.isoformat() if finding.expires is not None else None,
        "is_due": finding.is_due,
        "fault": finding.fault,
    }


def _to_line(finding: Finding) -> str:
    names = ", ".join(finding.names) or "unknown"
    if finding.fault:
        return f"{finding.path}: {names}: {finding.fault}"
    due = "; due for renewal, run: crescando certs rotate" if finding.is_due else ""
    if finding.expires_with_authority and finding.expires_soon:
        due = "; its CA expires then, run: crescando certs rotate --authority"
    return f"{finding.path}: {names}, valid until {finding.expires:%Y-%m-%d %H:%M} UTC{due}"


_STEPS = {
    "announced": "step 1 of 3: the files trust the old and the new CA; distribute them, then run this "
    "command again",
    "replaced": "step 2 of 3: the files are signed by the new CA; distribute them, then run this command "
    "again",
    "finished": "step 3 of 3: the files trust only the new CA; distribute them",
}

_DISTRIBUTION = "to distribute them to host folders, run: crescando hosts renew"


def _rotate(args: argparse.Namespace) -> int:
    """Renew the certificates that are due; with ``--authority``, run the next step of replacing the CA."""
    certificates = _certificates()
    authority = certificates.Authority(args.dir)
    if args.authority:
        step = authority.rotate_authority()
        _print_result(args, {"step": step}, _STEPS[step], _DISTRIBUTION)
        return 0
    renewed = authority.rotate(is_forced=args.all)
    if authority.expires_soon:
        print(f"warning: {expiry_warning(authority)}", file=sys.stderr)
    _print_result(
        args,
        {"renewed": list(map(str, renewed))},
        *(map(str, renewed) if renewed else ["no certificates are due for renewal"]),
    )
    return 0


def expiry_warning(authority: Authority) -> str:
    """Return the advice for a CA that expires soon."""
    return (
        f"no certificate outlasts the CA, which expires on {authority.expires:%Y-%m-%d}; replace it with: "
        "crescando certs rotate --authority"
    )


def _print_result(args: argparse.Namespace, record: dict[str, object], *lines: str) -> None:
    for line in [json.dumps(record)] if args.json else lines:
        print(line)
