"""The process names in a certificate, and checks of a peer's claims against them.

A process is named by the URI ``crescando://<cluster>/<role>/<node>`` among the subject alternative names. One
certificate may name several processes. It outlives restarts, so it does not name the incarnation. Names are
compared exactly, without wildcards, and a certificate with a malformed name matches no process.
"""

import re
import ssl
from dataclasses import dataclass
from typing import Any, NamedTuple

from crescando.types import ProcessId

SCHEME = "crescando://"

ADMINISTRATOR = "admin"
"""A privilege, not a role: ``client/x`` may administer the cluster if it also has the name ``admin/x``."""

MEMBER = "member"
"""The role of a participant in group messaging. No process of a store accepts it as a peer."""

EXPIRY_S = 92 * 86_400.0
"""Certificates are reported this long before they expire: three months."""

NAME_CHARACTERS_MAX = 63

_NAME = re.compile(rf"[A-Za-z0-9][A-Za-z0-9._-]{{0,{NAME_CHARACTERS_MAX - 1}}}")
"""A cluster, role or node name. It needs no escaping in a URI, a file name or a log."""


class Identity(NamedTuple):
    """A process name without the incarnation."""

    cluster: str
    role: str
    node: str

    def __str__(self) -> str:
        return f"{SCHEME}{self.cluster}/{self.role}/{self.node}"


def is_name(text: str) -> bool:
    """Return whether a string is a valid cluster, role or node name."""
    return _NAME.fullmatch(text) is not None


def identity_of(uri: str) -> Identity | None:
    """Parse a process URI; None if it is malformed."""
    parts = uri.removeprefix(SCHEME).split("/")
    if not uri.startswith(SCHEME) or len(parts) != 3 or not all(map(is_name, parts)):
        return None
    return Identity(*parts)


@dataclass(frozen=True, slots=True)
class Certificate:
    """The relevant fields of a verified certificate.

    Attributes
    ----------
    serial : str
        In hexadecimal.
    begins_s, expires_s : float
        The validity period, in Unix time.
    malformed : tuple of str
        Names with the ``crescando://`` scheme that do not parse.
    """

    identities: frozenset[Identity]
    serial: str
    begins_s: float
    expires_s: float
    malformed: tuple[str, ...] = ()

    def is_aging(self, today_s: float) -> bool:
        """Return whether renewal is due: less than `EXPIRY_S` and a quarter of the validity remain."""
        return self.expires_s - today_s < min(EXPIRY_S, (self.expires_s - self.begins_s) / 4)

    def fault_of(self, cluster: str, process: ProcessId) -> str:
        """Return why this certificate does not authenticate a process, or an empty string."""
        wanted = Identity(cluster, process.role, process.node)
        if self.malformed:
            return f"the certificate contains an invalid process name: {self.malformed[0]!r:.200}"
        if wanted in self.identities:
            return ""
        if not self.identities:
            return f"the certificate {self.serial} names no process; it must name {wanted}"
        names = ", ".join(sorted(map(str, self.identities)))
        if all(identity.cluster != cluster for identity in self.identities):
            return f"the certificate belongs to another cluster: it names {names}, not {wanted}"
        return f"the certificate names {names}, not {wanted}"

    def right_fault_of(self, cluster: str, process: ProcessId) -> str:
        """Return why a client lacks the admin privilege, or an empty string.

        Always empty for other roles, whose privileges follow from the role.
        """
        if process.role != "client" or Identity(cluster, ADMINISTRATOR, process.node) in self.identities:
            return ""
        return (
            f"the certificate {self.serial} of client/{process.node} lacks the privilege to administer the "
            f"cluster {cluster!r}; run: crescando certs issue --admin client/{process.node}"
        )


def certificate_of(ssl_object: Any) -> Certificate | None:
    """Return the peer's certificate after a TLS handshake; None if there is no verified one."""
    fields = ssl_object.getpeercert()
    if not fields:
        return None
    names = [value for kind, value in fields.get("subjectAltName", ()) if kind == "URI"]
    uris = [name for name in names if name.lower().startswith(SCHEME)]
    identities = {name: identity_of(name) for name in uris}
    return Certificate(
        identities=frozenset(identity for identity in identities.values() if identity is not None),
        serial=fields["serialNumber"].lower(),
        begins_s=float(ssl.cert_time_to_seconds(fields["notBefore"])),
        expires_s=float(ssl.cert_time_to_seconds(fields["notAfter"])),
        malformed=tuple(name for name, identity in identities.items() if identity is None),
    )
