"""Find the certificates of nodes and clients, issuing them if the CA's key is on this host."""

from pathlib import Path
from typing import TYPE_CHECKING

from crescando.errors import CredentialsError
from crescando.roles.protocol.discovery import NODE
from crescando.transport.credentials import FileCredentials
from crescando.transport.identity import ADMINISTRATOR

if TYPE_CHECKING:
    from crescando.cluster.nodes.clusterfile import ClusterFile, NodeEntry

RENEWAL_HINT = "run 'crescando hosts renew' on the operator's machine, and copy this host's certs folder here"


def certificate_path(folder: Path, role: str, node: str) -> Path:
    return folder / f"{role}-{node}.pem"


def certificate_for(file: ClusterFile, entry: NodeEntry) -> Path:
    """Return a node's certificate file; raise `CredentialsError` if it is missing and cannot be issued."""
    try:
        return _find_or_issue(file.certificates, file.name, entry.role, entry.node, (f"{NODE}/{entry.node}",))
    except CredentialsError:
        path = certificate_path(file.certificates, entry.role, entry.node)
        if file.host and not path.exists():
            raise CredentialsError(str(path), f"certificate file not found; {RENEWAL_HINT}") from None
        raise


def client_credentials(location: Path | str, name: str = "app") -> FileCredentials:
    """Load a client's credentials from a certificate file or a ``crescando certs`` directory.

    In a directory, `name` selects the client. A certificate issued here for ``admin`` has the admin
    privilege.
    """
    path = Path(location)
    if not path.exists():
        raise CredentialsError(str(path), "no such file or directory; run: crescando certs init")
    rights = (f"{ADMINISTRATOR}/{name}",) if name == ADMINISTRATOR else ()
    return FileCredentials(_find_or_issue(path, None, "client", name, rights) if path.is_dir() else path)


def observer_credentials(folder: Path, client: str = ADMINISTRATOR) -> FileCredentials:
    """Load credentials that can query the nodes' state: a client's, or else those of any local node."""
    try:
        return client_credentials(folder, client)
    except CredentialsError as error:
        failure = error
    for role in ("router", "storage", "super"):
        for path in sorted(folder.glob(f"{role}-*.pem")):
            try:
                credentials = FileCredentials(path)
            except CredentialsError as error:
                failure = error
            else:
                if any(each.role == NODE for each in credentials.certificate.identities):
                    return credentials
    raise failure


def _find_or_issue(
    folder: Path, cluster: str | None, role: str, node: str, extra_names: tuple[str, ...]
) -> Path:
    path = certificate_path(folder, role, node)
    try:
        from crescando.certificates import AUTHORITY_KEY_FILE, Authority
    except ImportError:
        # Without the cryptography package, certificates can be used but not issued.
        has_authority = False
    else:
        has_authority = (folder / AUTHORITY_KEY_FILE).exists()
    if has_authority:
        authority = Authority(folder)
        if cluster is not None and authority.cluster != cluster:
            raise CredentialsError(
                str(folder), f"the CA belongs to cluster {authority.cluster!r}, not {cluster!r}"
            )
        return authority.ensure(f"{role}/{node}", *extra_names)
    if not path.exists():
        names = " ".join((f"{role}/{node}", *extra_names))
        raise CredentialsError(
            str(path),
            "certificate file not found; run: crescando certs init, or on the host with the CA: crescando "
            f"certs issue --together {path} {names}",
        )
    return path
