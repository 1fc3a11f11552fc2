"""Levels: what a release can speak and store, and which releases work together.

A cluster has one *level*, which is part of its Config. Each release supports its own level and the previous
one. Its nodes behave as the previous release does, on the wire and on disk, until `routing.control.Finalize`
raises the cluster's level. Its clients need their own level, and work on at the next one:

=============  ==================  ==================
cluster level  nodes               clients
=============  ==================  ==================
11             0.8 and 0.9, mixed  0.8
12             0.9 and the next    0.8 and 0.9
=============  ==================  ==================

``docs/developers/contributing.md`` describes how to change a message under these rules.
"""

VERSION = "0.9.0.dev0"

LEVEL = 12
"""The level of this release."""

PREVIOUS_LEVEL = LEVEL - 1

FIRST_LEVEL = 10
"""The level of a Config or a peer that states none, which identifies release 0.7.0 so that it can be refused.

The numbers below it are protocol versions.
"""

DISK_FORMATS = {11: 10, 12: 11}
"""The disk format of each supported level."""

_RELEASES = {8: "0.5.0", 9: "0.6.0", 10: "0.7.0", 11: "0.8.0", LEVEL: VERSION}


def release_of(level: int) -> str:
    """Return the version that has introduced a level, for messages."""
    if level in _RELEASES:
        return _RELEASES[level]
    return f"after {VERSION}" if level > LEVEL else f"before {_RELEASES[min(_RELEASES)]}"


def level_of(config: object) -> int:
    """Return a cluster's level. A Config that a plug-in implements from scratch does not record one."""
    return getattr(config, "cluster_level", LEVEL)


def level_of_format(disk_format: int) -> int:
    """Return the lowest supported level at which a cluster can continue from a disk format."""
    return min(level for level, written in DISK_FORMATS.items() if written >= disk_format)


def node_refusal(node: str, node_level: int, cluster_level: int) -> str:
    """Return why a node of some release may not join a cluster, or an empty string."""
    runs, cluster = f"{node} runs crescando {release_of(node_level)}", release_of(cluster_level)
    if node_level < cluster_level:
        return (
            f"{runs}, but the cluster's upgrade to {cluster} is final; install that version on its host, and "
            "restart it"
        )
    if node_level > cluster_level + 1:
        return (
            f"{runs}, but the cluster is at version {cluster}; upgrade it by one release at a time, each "
            "followed by: crescando upgrade finalize"
        )
    return ""


def client_refusal(cluster_level: int, needed_level: int = LEVEL, *, is_embedded: bool = False) -> str:
    """Return why a client of this release may not use a cluster, or an empty string."""
    runs, cluster = f"this client runs crescando {VERSION}", release_of(cluster_level)
    if cluster_level > LEVEL + 1:
        return f"{runs}, but the cluster is more than one release ahead of it; upgrade the client"
    if cluster_level >= needed_level:
        return ""
    if is_embedded:
        return (
            f"{runs}, but the store is served by {cluster}; restart the serving program with {VERSION}, or "
            f"use a client of {cluster}"
        )
    return (
        f"{runs}, but the cluster is still at version {cluster}; run 'crescando upgrade' and then "
        f"'crescando upgrade finalize', or use a client of {cluster}"
    )
