"""inet and cidr in the Python API."""

from ipaddress import ip_address, ip_interface, ip_network

import pytest

import crescando
from crescando.errors import TypeMismatchError


def test_columns_take_ipaddress_objects_and_return_strings():
    with crescando.open() as store:
        store.sql("CREATE TABLE hosts (address inet PRIMARY KEY, net cidr)")
        hosts = store.table("hosts")
        hosts.insert(
            [(ip_address("::ffff:102:304"), None), (ip_interface("10.0.0.1/8"), ip_network("10.0.0.0/8"))]
        )
        hosts.insert({"address": "9.0.0.1/32", "net": "9"})
        expected = [("9.0.0.1", "9.0.0.0/8"), ("10.0.0.1/8", "10.0.0.0/8"), ("::ffff:1.2.3.4", None)]
        assert store.sql("SELECT * FROM hosts ORDER BY address").rows() == expected
        assert hosts.count("address = ?", [ip_address("9.0.0.1")]) == 1
        with pytest.raises(TypeMismatchError, match=r"'net'.*cidr"):
            hosts.insert({"address": "::1", "net": "10.0.0.1/8"})
