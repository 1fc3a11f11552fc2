"""Pass a cluster's ``[client]`` settings to remote clients, which have no cluster file, in `NodeStatus`."""

from dataclasses import asdict, replace

from crescando.roles.limits import ClientLimits
from crescando.roles.protocol.discovery import NodeStatus
from crescando.transport.handshake import CLIENT_OVERHEAD_BYTES

BATCH_BYTES_MAX = CLIENT_OVERHEAD_BYTES // 2
"""A larger batch could exceed ``network.client_bytes_max``, at which a node closes the connection."""

_DEFAULTS = asdict(ClientLimits())


def changed_limits(limits: ClientLimits) -> dict[str, int | float]:
    """Return the settings that differ from their defaults."""
    return {name: value for name, value in asdict(limits).items() if value != _DEFAULTS[name]}


def remote_limits(status: NodeStatus) -> ClientLimits:
    """Return a remote client's limits, within those of the network. Unknown settings are skipped."""
    network_bytes = status.request_bytes or _DEFAULTS["request_bytes"]
    values = _DEFAULTS | {"request_bytes": network_bytes}
    values.update({name: value for name, value in status.client_limits.items() if name in _DEFAULTS})
    limits = ClientLimits(**values)
    return replace(
        limits,
        request_bytes=min(limits.request_bytes, network_bytes),
        batch_bytes=min(limits.batch_bytes, BATCH_BYTES_MAX),
        snapshot_bytes=min(limits.snapshot_bytes, BATCH_BYTES_MAX),
    )
