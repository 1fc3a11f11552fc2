"""Serializable transactions on items with a fixed, partial placement (SC09 chapter 6).

Applications use `Items`. At commit, the groups that hold the read items vote on whether the versions read are
still current. `global_order` orders transactions in one log, and `partial_order` by multicast.
"""

from crescando_groups.certification.global_order import (
    BatchedCertification,
    FullCertification,
    SerialCertification,
)
from crescando_groups.certification.items import Items, Transaction
from crescando_groups.certification.partial_order import GenuineCertification, RemoteCertification
from crescando_groups.certification.replica import Replica

PROTOCOLS = (
    FullCertification,
    SerialCertification,
    BatchedCertification,
    GenuineCertification,
    RemoteCertification,
)

__all__ = [
    "PROTOCOLS",
    "BatchedCertification",
    "FullCertification",
    "GenuineCertification",
    "Items",
    "RemoteCertification",
    "Replica",
    "SerialCertification",
    "Transaction",
]
