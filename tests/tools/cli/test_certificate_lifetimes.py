"""Certificates last as long as their authority, unless a lifetime was chosen."""

import datetime
from pathlib import Path

import pytest
from cryptography import x509

import crescando
from crescando import certificates
from crescando.certificates import Authority, check, node_files
from crescando.errors import CredentialsError
from crescando.tools.cli.main import main

MONTH = datetime.timedelta(days=30)


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_every_command_and_a_served_store_issue_certificates_that_expire_with_the_authority():
    assert main(["hosts", "init", "db1"]) == 0
    assert main(["certs", "issue", "client/app"]) == 0
    with crescando.open() as store:
        store.serve("127.0.0.1:0", tls="certs")
    findings = [check(path) for folder in ("certs", "hosts/db1/certs") for path in node_files(Path(folder))]
    assert len(findings) == 6
    assert {(each.expires, each.is_due) for each in findings} == {(Authority("certs").expires, False)}


def test_rotation_extends_the_former_default_but_not_a_chosen_lifetime(monkeypatch):
    authority, add = Authority.create("certs"), x509.CertificateBuilder.add_extension
    chosen = authority.issue("client/chosen", lifetime=MONTH)

    def add_as_before(builder, value, critical):
        return builder if isinstance(value, x509.SubjectKeyIdentifier) else add(builder, value, critical)

    with monkeypatch.context() as patch:
        patch.setattr(x509.CertificateBuilder, "add_extension", add_as_before)
        former = authority.issue("client/former", lifetime=MONTH)
    assert authority.rotate() == [former]
    authority.rotate(is_forced=True)
    assert (check(former).expires, check(chosen).lifetime) == (authority.expires, MONTH)


def test_expiring_authority_is_reported_until_it_is_replaced(capsys):
    Authority.create("certs", lifetime=2 * MONTH)
    assert main(["hosts", "init", "127.0.0.2", "--port", "17401"]) == 0
    for is_expiring in (True, False):
        capsys.readouterr()
        for command in ("certs check", "certs rotate", "hosts renew", "doctor"):
            main(command.split())
            assert ("--authority" in "".join(capsys.readouterr())) == is_expiring, command
        for _ in range(3):
            assert main(["certs", "rotate", "--authority"]) == 0
    assert check(Path("certs/client-admin.pem")).expires == Authority("certs").expires


def test_url_is_no_place_for_keys(capsys):
    assert main(["certs", "init", "--dir", "s3://bucket/certs"]) == 2
    assert "is a URL" in capsys.readouterr().err
    assert not list(Path().iterdir())


def test_expired_authority_is_replaced_in_one_step(monkeypatch):
    long_ago = datetime.datetime.now(datetime.UTC) - 2 * MONTH
    with monkeypatch.context() as patch:
        patch.setattr(certificates, "_now", lambda: long_ago)
        path = Authority.create("certs", lifetime=MONTH).issue("client/app")
    authority = Authority("certs")
    with pytest.raises(CredentialsError, match="rotate --authority"):
        authority.issue("client/other")
    assert authority.rotate_authority() == "finished"
    assert (check(path).fault, check(path).expires) == ("", authority.expires)
    assert not authority.expires_soon
