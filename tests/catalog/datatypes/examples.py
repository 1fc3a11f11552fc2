"""A hardware address, stored in its canonical spelling."""

import re

from crescando.catalog.datatypes.registry import Descriptor, PostgresType, register


def _address(string):
    if not re.fullmatch("[0-9a-f]{2}([-:][0-9a-f]{2}){5}", string, re.ASCII | re.IGNORECASE):
        raise ValueError
    return string.lower().replace("-", ":")


_MACADDR = PostgresType("macaddr", 829, 1040, 6, "macaddr", "macaddr")

# fmt: off
register(
    Descriptor(
        "macaddr", str, "int32", "00:00:00:00:00:00", [_MACADDR],
        arrow=lambda pa: pa.string(), duckdb="VARCHAR", spark="StringType", parse=_address, format=str,
    ),
)
# fmt: on
