"""Genuine multicast: only a message's sender and addressees take part in delivering it."""

from crescando_groups.contract import GroupMulticast
from crescando_groups.genuine.causal import Causal
from crescando_groups.genuine.fenced import Fenced
from crescando_groups.genuine.fifo import Fifo
from crescando_groups.genuine.timestamps import LocalFirst, Timestamps

PROTOCOLS: tuple[type[GroupMulticast], ...] = (Fifo, Causal, Timestamps, LocalFirst, Fenced)

__all__ = ["PROTOCOLS", "Causal", "Fenced", "Fifo", "LocalFirst", "Timestamps"]
