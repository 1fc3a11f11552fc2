"""A client that sends arbitrary bytes, for what drivers refuse to send."""

import base64
import datetime
import functools
import hashlib
import hmac
import socket
import ssl
import struct
import time

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

TIMEOUT_S = 60
SSL_REQUEST = struct.pack("!II", 8, 80877103)
GSS_REQUEST = struct.pack("!II", 8, 80877104)

_salted = functools.cache(hashlib.pbkdf2_hmac)


def frame(kind, body=b""):
    return kind + struct.pack("!i", len(body) + 4) + body


def query(text):
    return frame(b"Q", text.encode() + b"\0")


def startup(version=(3, 0), **parameters):
    parameters = {"user": "crescando", "database": "crescando"} | parameters
    body = "".join(f"{name}\0{value}\0" for name, value in parameters.items()).encode()
    return frame(b"", struct.pack("!HH", *version) + body + b"\0")


def sasl_initial(mechanism, response):
    return frame(b"p", mechanism + b"\0" + struct.pack("!i", len(response)) + response)


def error_fields(body):
    return {chr(each[0]): each[1:].decode() for each in body.split(b"\0") if each}


def sqlstates(received):
    return [error_fields(body)["C"] for kind, body in received if kind == b"E"]


def wait_until(condition, timeout_s=TIMEOUT_S):
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            pytest.fail(f"the condition was not met within {timeout_s} s")
        time.sleep(0.005)


class Client:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.key = None

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self.socket.close()

    def send(self, *parts):
        self.socket.sendall(b"".join(parts))

    def read(self, n_bytes):
        """Return fewer bytes only if the server has closed the connection."""
        data = bytearray()
        try:
            while len(data) < n_bytes and (part := self.socket.recv(n_bytes - len(data))):
                data += part
        except ConnectionResetError:
            pass
        return bytes(data)

    def receive(self, until=None):
        """Return the (kind, body) pairs up to a message of kind `until`, or until the connection closes."""
        received = []
        while len(header := self.read(5)) == 5:
            received.append((header[:1], self.read(int.from_bytes(header[1:]) - 4)))
            if header[:1] == until:
                break
        return received

    def run(self, text):
        self.send(query(text))
        return self.receive(b"Z")

    def log_in(self, password, version=(3, 0), *, binding=None, **parameters):
        """Authenticate as libpq does, and return everything that the server sent."""
        self.send(startup(version, **parameters))
        received = self.receive(b"R")
        header = b"p=tls-server-end-point,," if binding else b"n,,"
        first = b"n=,r=clientnonce"
        self.send(sasl_initial(b"SCRAM-SHA-256-PLUS" if binding else b"SCRAM-SHA-256", header + first))
        received += self.receive(b"R")
        challenge = received[-1][1][4:]
        nonce, salt, n_iterations = (each[2:] for each in challenge.split(b","))
        salted = _salted("sha256", password.encode(), base64.b64decode(salt), int(n_iterations))
        key = hmac.digest(salted, b"Client Key", "sha256")
        final = b"c=" + base64.b64encode(header + (binding or b"")) + b",r=" + nonce
        signature = hmac.digest(hashlib.sha256(key).digest(), b",".join([first, challenge, final]), "sha256")
        proof = bytes(a ^ b for a, b in zip(key, signature, strict=True))
        self.send(frame(b"p", final + b",p=" + base64.b64encode(proof)))
        received += self.receive(b"Z")
        self.key = dict(received).get(b"K")
        return received


def logged_in(server, **options):
    client = Client(server.port)
    assert client.log_in(server.password, **options)[-1] == (b"Z", b"I")
    return client


def encrypted(server, files):
    client = Client(server.port)
    client.send(SSL_REQUEST)
    assert client.read(1) == b"S"
    context = ssl.create_default_context(cafile=files["certificate"])
    client.socket = context.wrap_socket(client.socket, server_hostname="localhost")
    return client


def write_certificate(folder, algorithm, passphrase=None):
    key = ec.generate_private_key(ec.SECP256R1()) if algorithm else ed25519.Ed25519PrivateKey.generate()
    name = x509.Name.from_rfc4514_string("CN=localhost")
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
    certificate = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), False).sign(
        key, algorithm
    )
    encryption = (
        serialization.BestAvailableEncryption(passphrase) if passphrase else serialization.NoEncryption()
    )
    folder.mkdir(exist_ok=True)
    files = {"certificate": folder / "server.crt", "key": folder / "server.key"}
    files["certificate"].write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    files["key"].write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)
    )
    return files
