"""Which messages the roles may exchange in a cluster with the built-in components."""

from crescando.roles.protocol.authorization import permits_of, senders_of
from crescando.roles.protocol.declarations import DEFAULT

PERMITS = permits_of(DEFAULT)
SENDERS = senders_of(DEFAULT)
