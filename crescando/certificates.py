"""The cluster's certificate authority (CA): one directory, one file per node.

Keys use the P-256 curve. The CA key never leaves the directory. A node needs only its own file, which
contains its key, its certificate and the trusted CA. Certificates identify processes as
``crescando://<cluster>/<role>/<node>``. By default they expire with the CA. Running processes reload them.

Replacing the CA takes three steps, because every node must trust the new CA before it sees a
certificate signed by it: trust both, sign with the new one, then trust only the new one. Each step is
recorded before it starts and is idempotent. After an interruption, opening the directory restores the
ability to issue certificates, and the next rotation completes the interrupted step.

Files are written atomically and are readable only by their owner.
"""

import contextlib
import datetime
import fcntl
import os
import stat
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from crescando.common.clock import time
from crescando.common.paths import local_path
from crescando.errors import CredentialsError
from crescando.roles.protocol.authorization import ROLES
from crescando.transport.causes import error_message
from crescando.transport.credentials import REVOKED_FILE, FileCredentials, check_private
from crescando.transport.handshake import CLUSTER
from crescando.transport.identity import (
    ADMINISTRATOR,
    EXPIRY_S,
    MEMBER,
    SCHEME,
    Identity,
    identity_of,
    is_name,
)

AUTHORITY_FILE = "authority.pem"
AUTHORITY_KEY_FILE = "authority.key.pem"
NEXT_FILE, NEXT_KEY_FILE = "next-authority.pem", "next-authority.key.pem"
FORMER_FILE = "former-authority.pem"

STEP_FILE = "rotation.txt"
"""Names the CA rotation step in progress; absent otherwise."""

ANNOUNCED, REPLACED, FINISHED = "announced", "replaced", "finished"

_OWN_FILES = frozenset(
    {AUTHORITY_FILE, AUTHORITY_KEY_FILE, NEXT_FILE, NEXT_KEY_FILE, FORMER_FILE, STEP_FILE, REVOKED_FILE}
)

AUTHORITY_LIFETIME = datetime.timedelta(days=5 * 365)

_FORMER_LIFETIME = datetime.timedelta(days=30)
"""The default up to version 0.8.0, whose certificates have no subject key identifier."""

SKEW = datetime.timedelta(minutes=5)
"""Certificates are backdated by this much, to allow for clock skew between hosts."""

RENEWAL_FRACTION = 0.5
"""A certificate is due for renewal when less than this fraction of its lifetime remains."""


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of checking one certificate file.

    Attributes
    ----------
    path : Path
        The file that was checked.
    names : tuple of str
        The ``role/node`` names in the certificate.
    begins, expires : datetime or None
        Validity period, in UTC.
    serial : str
        Serial number, in hexadecimal.
    fault : str
        Why peers would reject the file and how to fix it; empty if it is valid.
    is_due : bool
        Whether it should be renewed: it expires before its CA, and either less than half of its `lifetime`
        remains or it has none.
    lifetime : timedelta or None
        The validity period that was chosen for it, which a renewal keeps. None stands for that of the CA.
    expires_with_authority : bool
        Whether only a new CA can extend it.
    """

    path: Path
    names: tuple[str, ...] = ()
    begins: datetime.datetime | None = None
    expires: datetime.datetime | None = None
    serial: str = ""
    fault: str = ""
    is_due: bool = False
    lifetime: datetime.timedelta | None = None
    expires_with_authority: bool = False

    @property
    def expires_soon(self) -> bool:
        """Whether less than three months remain."""
        return self.expires is not None and _is_soon(self.expires)


class Authority:
    """The certificate authority (CA) of one cluster.

    Parameters
    ----------
    folder : path
        Directory initialised by `create`. Issued files are written here by default.

    Raises
    ------
    CredentialsError
        If the directory does not contain a usable CA.
    """

    def __init__(self, folder: Path | str) -> None:
        self.folder = local_path(folder, "the certificate directory")
        key_path = self.folder / AUTHORITY_KEY_FILE
        if not key_path.exists():
            raise CredentialsError(str(key_path), "CA key not found; run: crescando certs init")
        with _locked(self.folder):
            if _interrupted_step(self.folder) == REPLACED:
                write_private(self.folder / STEP_FILE, REPLACED.encode())
                _replace_authority(self.folder)
            self._load()

    def _load(self) -> None:
        key_path, path = self.folder / AUTHORITY_KEY_FILE, self.folder / AUTHORITY_FILE
        check_private(key_path)
        try:
            key = _read_key(key_path)
            self._certificate = x509.load_pem_x509_certificate(path.read_bytes())
        except (OSError, ValueError, TypeError) as error:
            raise CredentialsError(
                str(self.folder),
                f"cannot load the CA ({error_message(error)}); run: crescando certs init",
            ) from error
        if not _are_pair(key, self._certificate):
            raise CredentialsError(str(key_path), f"the key does not match {AUTHORITY_FILE}")
        assert isinstance(key, ec.EllipticCurvePrivateKey)
        self._key = key
        self.cluster = _cluster_of(self._certificate, path)

    @property
    def expires(self) -> datetime.datetime:
        """When the CA expires, in UTC."""
        return self._certificate.not_valid_after_utc

    @property
    def expires_soon(self) -> bool:
        """Whether less than three months remain."""
        return _is_soon(self.expires)

    @classmethod
    def create(
        cls,
        folder: Path | str,
        *,
        cluster: str = CLUSTER,
        lifetime: datetime.timedelta = AUTHORITY_LIFETIME,
    ) -> Authority:
        """Create a CA in ``folder``, creating the directory if necessary.

        Raises
        ------
        CredentialsError
            If a CA already exists or the cluster name is invalid.
        """
        folder = local_path(folder, "the certificate directory")
        if not is_name(cluster):
            raise CredentialsError(
                repr(cluster), "a cluster name must consist of letters, digits, dots, hyphens and underscores"
            )
        for file in (AUTHORITY_KEY_FILE, AUTHORITY_FILE):
            if (folder / file).exists():
                raise CredentialsError(
                    str(folder / file),
                    "a CA already exists; to replace it, run: crescando certs rotate --authority",
                )
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        _write_authority(folder / AUTHORITY_FILE, folder / AUTHORITY_KEY_FILE, cluster, lifetime)
        return cls(folder)

    def issue(
        self,
        *names: str,
        path: Path | str | None = None,
        lifetime: datetime.timedelta | None = None,
        begins: datetime.datetime | None = None,
    ) -> Path:
        """Write a certificate file with a new key, replacing any existing file, and return its path.

        Parameters
        ----------
        names : str
            ``role/node`` of each process on the node. Add ``admin/x`` after ``client/x`` to allow that
            client to administer the cluster.
        path : path, optional
            Output file. Defaults to ``role-node.pem`` for the first name, in the CA directory.
        lifetime : timedelta, optional
            Validity period. It ends with that of the CA by default, and never later.
        begins : datetime, optional
            Start of the validity period. Defaults to now.

        Raises
        ------
        CredentialsError
            If a name is invalid, the CA has expired or the file cannot be written.
        """
        identities = [self._identity(name) for name in names]
        if not identities:
            raise CredentialsError(str(path or self.folder), "specify at least one process, as role/node")
        for right in identities:
            if right.role == ADMINISTRATOR and right._replace(role="client") not in identities:
                raise CredentialsError(
                    str(path or self.folder),
                    f"admin/{right.node} is a privilege, not a process; also specify client/{right.node}",
                )
        first = identities[0]
        default = self.folder / f"{first.role}-{first.node}.pem"
        target = default if path is None else local_path(path, "the certificate file")
        if target.name in _OWN_FILES:
            raise CredentialsError(str(target), "this file name is reserved for the CA; choose another")
        start = begins or _now()
        if start >= self.expires:
            raise CredentialsError(
                str(self.folder),
                f"the CA expired on {self.expires:%Y-%m-%d}; run: crescando certs rotate --authority",
            )
        end = self.expires if lifetime is None else min(start + lifetime, self.expires)
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name(
            [
                x509.NameAttribute(NameOID.ORGANIZATION_NAME, self.cluster),
                x509.NameAttribute(NameOID.COMMON_NAME, f"{first.role}/{first.node}"[:64]),
            ]
        )
        uris = [x509.UniformResourceIdentifier(str(identity)) for identity in identities]
        issuer_id = self._certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
        certificate = (
            _builder(subject, self._certificate.subject, key.public_key(), start - SKEW, end)
            .add_extension(x509.SubjectAlternativeName(uris), critical=False)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_usage(signs_certificates=False), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .add_extension(
                x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]),
                critical=False,
            )
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(issuer_id.value),
                critical=False,
            )
            .sign(self._key, hashes.SHA256())
        )
        parts = _pem_of_key(key), certificate.public_bytes(serialization.Encoding.PEM), self._trusted()
        write_private(target, b"".join(parts))
        return target

    def ensure(self, *names: str, lifetime: datetime.timedelta | None = None) -> Path:
        """Return a node's certificate file, issuing it if it is missing, unusable or due for renewal.

        An existing administrator privilege is preserved, and so is a chosen lifetime unless one is given.
        """
        first = self._identity(names[0])
        path = self.folder / f"{first.role}-{first.node}.pem"
        if path.exists():
            finding = check(path)
            right = f"{ADMINISTRATOR}/{first.node}"
            if first.role == "client" and right in finding.names and right not in names:
                names = (*names, right)
            # A renewal can wait if the directory is mounted read-only.
            is_due = finding.is_due and os.access(self.folder, os.W_OK)
            if not finding.fault and not is_due and finding.names == names:
                return path
            lifetime = lifetime or finding.lifetime
        return self.issue(*names, lifetime=lifetime)

    def rotate(self, *, is_forced: bool = False) -> list[Path]:
        """Renew the certificates that are due, or all if ``is_forced``, and return their paths.

        Names and chosen lifetimes are preserved. Unreadable files are skipped; `check` reports them.
        """
        renewed = []
        for path in node_files(self.folder):
            found = check(path)
            if not found.names:
                continue
            if is_forced or found.is_due:
                self.issue(*found.names, path=path, lifetime=found.lifetime)
                renewed.append(path)
        return renewed

    def rotate_authority(self, lifetime: datetime.timedelta = AUTHORITY_LIFETIME) -> str:
        """Run the next of the three steps that replace the CA, and reissue all certificate files.

        Distribute the files to every node before the next step. If a step was interrupted, this call
        only completes that step. An expired CA is of no use to any node, so it is replaced in one call.

        Returns
        -------
        str
            The completed step: ``announced``, ``replaced`` or ``finished``.
        """
        folder = self.folder
        with _locked(folder):
            self._load()
            has_expired = self.expires <= _now()
            step = _interrupted_step(folder) or _next_step(folder)
            self._run_step(step, lifetime)
            while has_expired and step != FINISHED:
                self._run_step(step := _next_step(folder), lifetime)
            self.rotate(is_forced=True)
            (folder / STEP_FILE).unlink()
        return step

    def _run_step(self, step: str, lifetime: datetime.timedelta) -> None:
        folder = self.folder
        write_private(folder / STEP_FILE, step.encode())
        if step == ANNOUNCED and not _has_next_authority(folder):
            _write_authority(folder / NEXT_FILE, folder / NEXT_KEY_FILE, self.cluster, lifetime)
        elif step == REPLACED:
            _replace_authority(folder)
        elif step == FINISHED:
            (folder / FORMER_FILE).unlink(missing_ok=True)
        self._load()

    def _trusted(self) -> bytes:
        """Return the PEM certificates of the CAs that nodes must trust now."""
        others = (self.folder / NEXT_FILE, self.folder / FORMER_FILE)
        kept = [path.read_bytes() for path in others if path.exists()]
        return b"".join([self._certificate.public_bytes(serialization.Encoding.PEM), *kept])

    def _identity(self, name: str) -> Identity:
        identity = identity_of(f"{SCHEME}{self.cluster}/{name}")
        roles = (*ROLES, MEMBER)
        if identity is None or identity.role not in (*roles, ADMINISTRATOR):
            raise CredentialsError(
                repr(name),
                f"a process name must be role/node, where role is one of {', '.join(roles)} and node "
                "consists of letters, digits, dots, hyphens and underscores",
            )
        return identity


@contextlib.contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Hold an exclusive lock on the CA directory."""
    lock = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
    finally:
        os.close(lock)


def _interrupted_step(folder: Path) -> str:
    """Return the interrupted rotation step, or ""; raise `CredentialsError` if the step file is invalid."""
    path = folder / STEP_FILE
    if path.exists():
        step = path.read_text("utf-8", errors="replace").strip()
        if step not in (ANNOUNCED, REPLACED, FINISHED):
            raise CredentialsError(str(path), f"{step!r:.40} is not a CA rotation step; remove this file")
        return step
    # Earlier versions wrote no step file, so detect their interrupted replacement from the other files.
    has_next_key = (folder / NEXT_KEY_FILE).exists()
    has_former = (folder / FORMER_FILE).exists()
    return REPLACED if (folder / NEXT_FILE).exists() and (has_former or not has_next_key) else ""


def _next_step(folder: Path) -> str:
    if (folder / FORMER_FILE).exists():
        return FINISHED
    return REPLACED if (folder / NEXT_FILE).exists() else ANNOUNCED


def _has_next_authority(folder: Path) -> bool:
    """Return whether the next CA exists with a matching key."""
    try:
        key = _read_key(folder / NEXT_KEY_FILE)
        return _are_pair(key, x509.load_pem_x509_certificate((folder / NEXT_FILE).read_bytes()))
    except OSError, ValueError, TypeError:
        return False


def _replace_authority(folder: Path) -> None:
    """Replace the current CA with the next one, or resume doing so."""
    next_file, next_key = folder / NEXT_FILE, folder / NEXT_KEY_FILE
    try:
        if next_file.exists():
            # The next certificate is moved last, so while it exists, `AUTHORITY_FILE` is still the old CA.
            write_private(folder / FORMER_FILE, (folder / AUTHORITY_FILE).read_bytes())
            if next_key.exists():
                next_key.replace(folder / AUTHORITY_KEY_FILE)
            next_file.replace(folder / AUTHORITY_FILE)
    except OSError as error:
        raise CredentialsError(
            str(folder), f"cannot resume the interrupted CA rotation: {error.strerror}"
        ) from error


def with_right(name: str) -> tuple[str, str]:
    """Return ``("client/x", "admin/x")`` for the name ``client/x``.

    Raises
    ------
    CredentialsError
        If the name is not that of a client.
    """
    role, _, node = name.partition("/")
    if role != "client":
        raise CredentialsError(repr(name), "only clients can have the administrator privilege")
    return name, f"{ADMINISTRATOR}/{node}"


def node_files(folder: Path) -> list[Path]:
    """Return the node and client certificate files in a directory."""
    return [path for path in sorted(folder.glob("*.pem")) if path.name not in _OWN_FILES]


def check(path: Path) -> Finding:
    """Report the contents of a certificate file and whether peers would accept it."""
    try:
        certificate, *authorities = x509.load_pem_x509_certificates(path.read_bytes())
        names = _identities_of(certificate)
    except (OSError, ValueError) as error:
        return Finding(path, fault=f"cannot read a certificate: {error_message(error)}")
    fault = ""
    try:
        FileCredentials(path)
    except CredentialsError as error:
        fault = error.fault
    begins, expires = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    is_last = any(x.subject == certificate.issuer and x.not_valid_after_utc <= expires for x in authorities)
    lifetime = None if is_last or _has_former_default(certificate) else expires - begins - SKEW
    is_aged = expires - _now() < RENEWAL_FRACTION * (expires - begins)
    return Finding(
        path=path,
        names=tuple(f"{identity.role}/{identity.node}" for identity in names),
        begins=begins,
        expires=expires,
        serial=f"{certificate.serial_number:x}",
        fault=fault,
        is_due=not is_last and (lifetime is None or is_aged),
        lifetime=lifetime,
        expires_with_authority=is_last,
    )


def _has_former_default(certificate: x509.Certificate) -> bool:
    lifetime = certificate.not_valid_after_utc - certificate.not_valid_before_utc - SKEW
    has_identifier = any(isinstance(x.value, x509.SubjectKeyIdentifier) for x in certificate.extensions)
    return lifetime == _FORMER_LIFETIME and not has_identifier


def write_private(path: Path, data: bytes) -> None:
    """Atomically write a file that only its owner can read.

    Raises
    ------
    CredentialsError
        If the file cannot be written.
    """
    # A unique temporary name lets two threads write the same file; the last rename wins.
    draft = path.with_name(f".{path.name}.{os.getpid()}.{os.urandom(4).hex()}")
    try:
        descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, stat.S_IRUSR | stat.S_IWUSR)
        try:
            with os.fdopen(descriptor, "wb") as file:
                file.write(data)
                file.flush()
                os.fsync(file.fileno())
            draft.replace(path)
        except BaseException:
            draft.unlink(missing_ok=True)
            raise
    except OSError as error:
        raise CredentialsError(str(path), f"the file cannot be written: {error.strerror}") from error


def _write_authority(path: Path, key_path: Path, cluster: str, lifetime: datetime.timedelta) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    now = _now()
    # A random name distinguishes the CA from its predecessors.
    common = f"authority {os.urandom(8).hex()} of {cluster}"[:64]
    name = x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, cluster),
            x509.NameAttribute(NameOID.COMMON_NAME, common),
        ]
    )
    certificate = (
        _builder(name, name, key.public_key(), now - SKEW, now + lifetime)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(signs_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(
            x509.SubjectAlternativeName([x509.UniformResourceIdentifier(f"{SCHEME}{cluster}")]),
            critical=False,
        )
        .sign(key, hashes.SHA256())
    )
    # Write the key first, so that an interruption never leaves a certificate without its key.
    write_private(key_path, _pem_of_key(key))
    write_private(path, certificate.public_bytes(serialization.Encoding.PEM))


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    begins: datetime.datetime,
    expires: datetime.datetime,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(begins)
        .not_valid_after(expires)
    )


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _read_key(path: Path) -> object:
    return serialization.load_pem_private_key(path.read_bytes(), None)


def _are_pair(key: object, certificate: x509.Certificate) -> bool:
    return isinstance(key, ec.EllipticCurvePrivateKey) and key.public_key() == certificate.public_key()


def _pem_of_key(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _uris_of(certificate: x509.Certificate) -> Sequence[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return ()
    return names.get_values_for_type(x509.UniformResourceIdentifier)


def _identities_of(certificate: x509.Certificate) -> list[Identity]:
    return [identity for identity in map(identity_of, _uris_of(certificate)) if identity is not None]


def _cluster_of(certificate: x509.Certificate, path: Path) -> str:
    named = [uri.removeprefix(SCHEME) for uri in _uris_of(certificate) if uri.startswith(SCHEME)]
    if len(named) != 1 or not is_name(named[0]):
        raise CredentialsError(str(path), "not the CA certificate of a cluster; run: crescando certs init")
    return named[0]


def _is_soon(expires: datetime.datetime) -> bool:
    return (expires - _now()).total_seconds() < EXPIRY_S


def _now() -> datetime.datetime:
    """Return the time by which OpenSSL checks certificates, even if a test has frozen Python's clock."""
    return datetime.datetime.fromtimestamp(time.time(), datetime.UTC)
