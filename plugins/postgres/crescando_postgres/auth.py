"""The logins, and their SCRAM-SHA-256 exchange."""

import hashlib
import hmac
import re
import secrets
import stringprep
import unicodedata
from base64 import b64decode, b64encode

from scramp import ScramException, ScramMechanism

from crescando.errors import SpecError
from crescando_postgres.errors import PgError

USER = "crescando"
READ_ONLY_USER = "crescando_readonly"
DATABASE = "crescando"

_PLAIN, _BOUND = "SCRAM-SHA-256", "SCRAM-SHA-256-PLUS"
_ITERATIONS = 4096

_DIGIT = "[A-Za-z0-9+/]"
_SALT = f"(?:{_DIGIT}{{4}})+(?:{_DIGIT}{{2}}==|{_DIGIT}{{3}}=)?"
_STORED = re.compile(rf"{_PLAIN}\$([1-9][0-9]{{0,8}}):({_SALT})\$({_DIGIT}{{43}}=):({_DIGIT}{{43}}=)")
_BEFORE_PASSWORD = [re.compile(rf"(?i)\b(?:{x})\b") for x in ("create|alter", "role|user|group", "password")]

_PROHIBITED = tuple(
    getattr(stringprep, f"in_table_{table}")
    for table in ("a1", "c21_c22", "c3", "c4", "c5", "c6", "c7", "c8", "c9")
)

_Verifier = tuple[bytes, bytes, bytes, int]
"""The salt, the stored key, the server key and the iteration count."""


def generate_password() -> str:
    """Return 144 random bits in characters that need no quoting in a URL or a shell."""
    return secrets.token_hex(18)


class Logins:
    """The verifiers of the two built-in users. They are computed once, so a login costs only a few hashes.

    The processes of one server share a `secret`, so that a user's salt does not reveal whether it exists.
    """

    def __init__(self, password: str, read_only_password: str | None = None, secret: bytes = b"") -> None:
        self._secret = secret or secrets.token_bytes()
        self.replace(password, read_only_password)

    def replace(self, password: str, read_only_password: str | None = None) -> None:
        """Set both passwords for later logins, or raise `SpecError` and change nothing."""
        verifiers = {USER: _derive(USER, password, self._salt(USER))}
        if read_only_password == password:
            raise SpecError(f"the passwords of {USER} and {READ_ONLY_USER} must differ")
        if read_only_password is not None:
            verifiers[READ_ONLY_USER] = _derive(
                READ_ONLY_USER, read_only_password, self._salt(READ_ONLY_USER)
            )
        self._verifiers = verifiers

    def verifier(self, user: str) -> _Verifier:
        """Return the user's verifier; for an unknown user, a mock one that matches no password."""
        decoy = self._salt(user), secrets.token_bytes(32), secrets.token_bytes(32), _ITERATIONS
        return self._verifiers.get(user, decoy)

    def _salt(self, user: str) -> bytes:
        return hmac.digest(self._secret, user.encode(), "sha256")[:16]


def _derive(user: str, password: str, salt: bytes) -> _Verifier:
    if not password:
        raise SpecError(f"the password of {user} is empty")
    if "\0" in password:
        raise SpecError(f"the password of {user} contains a NUL character, which clients cannot send")
    try:
        secret = _prepared(password).encode(errors="surrogateescape")
    except UnicodeEncodeError:
        raise SpecError(f"the password of {user} contains a surrogate, which has no encoding") from None
    salted = hashlib.pbkdf2_hmac("sha256", secret, salt, _ITERATIONS)
    stored_key = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    return salt, stored_key, hmac.digest(salted, b"Server Key", "sha256"), _ITERATIONS


def stored_verifier(user: str, password: str) -> str:
    """Return a role's verifier in the form of RFC 5803. Clients may send that in place of the password."""
    if not password or _parsed(password):
        return password
    salt, stored_key, server_key = (
        b64encode(each).decode() for each in _derive(user, password, secrets.token_bytes(16))[:3]
    )
    return f"{_PLAIN}${_ITERATIONS}:{salt}${stored_key}:{server_key}"


def _parsed(stored: str) -> _Verifier | None:
    found = _STORED.fullmatch(stored)
    return (b64decode(found[2]), b64decode(found[3]), b64decode(found[4]), int(found[1])) if found else None


def without_password(text: str) -> str:
    """Return a query string for logs and other sessions. It ends where a role's password could begin."""
    if "password" not in text.lower():
        return text
    # Words suffice, so this also covers malformed statements and those inside DO.
    end = 0
    for pattern in _BEFORE_PASSWORD:
        if not (found := pattern.search(text, end)):
            return text
        end = found.end()
    return f"{text[:end]} <redacted>"


def _prepared(password: str) -> str:
    """Apply SASLprep (RFC 4013). As in PostgreSQL and libpq, a password that it refuses is used as it is."""
    spaced = (" " if stringprep.in_table_c12(each) else each for each in password)
    mapped = "".join(each for each in spaced if not stringprep.in_table_b1(each))
    # PostgreSQL applies these checks before the normalization, although the RFC applies them after it.
    if not mapped or any(is_prohibited(each) for each in mapped for is_prohibited in _PROHIBITED):
        return password
    is_right_to_left = list(map(stringprep.in_table_d1, mapped))
    if any(is_right_to_left) and (
        any(map(stringprep.in_table_d2, mapped)) or not (is_right_to_left[0] and is_right_to_left[-1])
    ):
        return password
    return unicodedata.normalize("NFKC", mapped)


class Exchange:
    """One client's authentication. ``channel_binding`` is the hash of the certificate, if TLS is in use.

    ``stored`` is the `stored_verifier` of a user that is not built in.
    """

    def __init__(self, logins: Logins, user: str, channel_binding: bytes | None, stored: str = "") -> None:
        self._user = user
        self._verifier = _parsed(stored) or logins.verifier(user)
        self._binding = ("tls-server-end-point", channel_binding) if channel_binding else None
        self.mechanisms = (_BOUND, _PLAIN) if channel_binding else (_PLAIN,)

    def challenge(self, mechanism: str, client_first: bytes) -> bytes:
        """Return the server-first-message."""
        if mechanism not in self.mechanisms:
            raise PgError("08P01", "client selected an invalid SASL authentication mechanism")
        self._scram = ScramMechanism(mechanism).make_server(lambda _: self._verifier, self._binding)
        try:
            flag, identity, name, rest = client_first.decode().split(",", 3)
            if not name.startswith("n=") or flag.startswith("p=") != (mechanism == _BOUND):
                raise ValueError
            # PostgreSQL ignores this user name and libpq leaves it empty, which scramp rejects.
            # scramp parses a placeholder, and verifies the proof against what the client sent.
            self._scram.set_client_first(f"{flag},{identity},n=*,{rest}")
            self._scram.client_first_bare = f"{name},{rest}"
            return str(self._scram.get_server_first()).encode()
        except ValueError:
            raise PgError("08P01", "malformed SCRAM message") from None
        except ScramException as error:
            raise PgError("08P01", "malformed SCRAM message", detail=f"{error.args[0]:.200}") from None

    def verify(self, client_final: bytes) -> bytes:
        """Check the client's proof and return the server-final-message."""
        try:
            self._scram.set_client_final(client_final.decode())
            return str(self._scram.get_server_final()).encode()
        except ScramException, ValueError:
            raise PgError("28P01", f'password authentication failed for user "{self._user:.63}"') from None
