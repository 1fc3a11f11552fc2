"""The commands of ``crescando hosts``.

Each takes the nodes from the roster, and writes the operator's cluster file last, so that it can be repeated
after a failure. They copy no file to another machine, but `remove` and `replace` have the running nodes
extend their deny-lists.
"""

import argparse
import json
import sys
import time
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path

from crescando.certificates import AUTHORITY_KEY_FILE, Authority
from crescando.cluster.nodes.clusterfile import ClusterFile, NodeEntry, parse_cluster_file, read_cluster_file
from crescando.cluster.nodes.credentials import client_credentials
from crescando.cluster.nodes.discovery import NodeReply, Survey, describe_all, survey
from crescando.cluster.nodes.launch.additions import listing, next_number, rewrite
from crescando.cluster.nodes.launch.host_folders import (
    HOSTS_ROOT,
    copy_lists,
    folder_of,
    founding_source,
    nodes_of,
    write_folder,
)
from crescando.cluster.nodes.launch.host_names import check_reachable, checked_host
from crescando.cluster.nodes.launch.revocation import ISSUED_FILE, announce, deny_list, revoke
from crescando.cluster.nodes.launch.rolling import POLL_S, host_dependence
from crescando.cluster.nodes.monitor.health import fetch_health
from crescando.cluster.nodes.monitor.readiness import ROUTERS_MIN
from crescando.cluster.remote import RemoteCluster
from crescando.errors import SpecError
from crescando.tools.cli.certs import expiry_warning, lifetime_of
from crescando.tools.cli.clusters import ADMIN, connected
from crescando.tools.cli.elastic import await_move
from crescando.tools.cli.growth import assign_rows, await_member
from crescando.types import FULL_RING

LEAVE_S = 10.0
"""How long removed nodes get to learn of their removal, before they are cut off."""


def _init(args: argparse.Namespace) -> None:
    hosts = [checked_host(host) for host in args.hosts]
    for host in hosts:
        if hosts.count(host) > 1:
            raise SpecError(f"{host} is named twice; name each host once")
    check_reachable(hosts)
    lifetime_of(args.days)
    for path in (args.file, HOSTS_ROOT):
        if path.exists():
            raise SpecError(
                f"{path} already exists; use another directory, or: crescando hosts add; to complete an "
                "interrupted init, run: crescando hosts renew"
            )
    replication = min(3, len(hosts)) if args.replication is None else args.replication
    source = founding_source(
        hosts, name=args.name, replication=replication, port=args.port, is_durable=not args.in_memory
    )
    file = parse_cluster_file(args.file, source)
    if not (file.certificates / AUTHORITY_KEY_FILE).exists():
        Authority.create(file.certificates, cluster=file.name)
    client_credentials(_authority(file).folder, ADMIN)
    file.path.write_text(source, encoding="utf-8")
    _write(file, file.entries, hosts, args)
    if len(hosts) < ROUTERS_MIN:
        _note(f"warning: with fewer than {ROUTERS_MIN} hosts, the loss of one can stop the cluster")
    _note(
        f"keep {file.certificates} on this machine: it holds the keys of the authority and the administrator"
    )
    _note(f"copy each folder to its host, and run in it: crescando up{' --found' if args.in_memory else ''}")


def _add(args: argparse.Namespace) -> None:
    host = checked_host(args.host)
    file, found = _survey(args.file, needs_roster=True)
    current, entries = found.file, _nodes_on(found.file, host)
    if any(found.roster and found.roster.get(entry.node) for entry in entries):
        raise SpecError(
            f"{host} is already a host of the cluster; 'crescando hosts renew' writes its folder, "
            "and 'crescando expand' gives rows to a standby"
        )
    check_reachable([host, *current.hosts])
    entries = entries or nodes_of(host, next_number(file, found.roster), current.entries[0].port)
    file = _write(file, [*current.entries, *entries], [entries[0].host], args)
    _note(f"copy the folder to {host}, and run in it: crescando up")
    for entry in entries:
        if entry.role == "storage" and args.purpose is not None:
            with connected(file, Path()) as store:
                await_member(store.cluster, entry, args.timeout)
                assign_rows(store.cluster, file, entry, args)


def _replace(args: argparse.Namespace) -> None:
    old, new = checked_host(args.old), checked_host(args.new)
    file, found = _survey(args.file, needs_roster=False)
    moving = _required_nodes(found.file, old)
    if new != old and _nodes_on(found.file, new):
        raise SpecError(
            f"{new} is already a host of the cluster; to do without {old}: crescando hosts remove"
        )
    entries = [replace(entry, host=new) if entry in moving else entry for entry in found.file.entries]
    check_reachable([entry.host for entry in entries])
    lifetime_of(args.days)
    _authority(file)
    # Revocation cuts the host off, so it could no longer hand its rows over.
    health = fetch_health(found.file, client_credentials(file.certificates, ADMIN))
    if dependence := host_dependence(moving, health):
        raise SpecError(
            f"{old} is running, and without it {dependence}; stop it first, or exchange it with "
            "'crescando hosts add' and 'crescando hosts remove'"
        )
    serials = revoke(file.certificates, old)
    _write(file, entries, [new], args)
    _announce(found.file, old, serials)
    records = [found.roster.get(entry.node) for entry in moving] if found.roster else []
    is_return = any(host == new for record in records if record for host, _ in record.former)
    command = "crescando up --replace" if is_return else "crescando up"
    _note(f"stop {old} if it still runs; then copy the folder to {new}, and run in it: {command}")


def _remove(args: argparse.Namespace) -> None:
    host = checked_host(args.host)
    file, found = _survey(args.file, needs_roster=True)
    leaving = _required_nodes(found.file, host)
    staying = [entry for entry in found.file.entries if entry not in leaving]
    running = [entry for entry in staying if isinstance(found.results[entry.node], NodeReply)]
    for entry in leaving:
        if all(other.role != entry.role for other in running):
            raise SpecError(f"no other host runs a node of [{entry.role}s]; add or start one first")
    joined = [entry for entry in leaving if found.roster and found.roster.get(entry.node)]
    with connected(found.file, Path()) as store:
        # Storage nodes go first, so that a refused move leaves the router and the supervisor in place.
        for entry in sorted(joined, key=lambda entry: ("storage", "super", "router").index(entry.role)):
            successors = [other.node for other in running if other.role == entry.role]
            if entry.role == "storage":
                _vacate_ring(store.cluster, entry.node, successors, args)
            elif entry.role == "router":
                _promote_standby(store.cluster, entry.node, successors)
            store.cluster.remove_node(entry.node)
    serials = revoke(file.certificates, host)
    rewrite(file, listing(file, staying))
    _await_exit(found.file, leaving)
    _announce(found.file, host, serials)
    nodes = [entry.node for entry in leaving]
    print(
        json.dumps({"host": host, "removed": nodes}) if args.json else f"removed {host}: {', '.join(nodes)}"
    )


def _await_exit(file: ClusterFile, leaving: Sequence[NodeEntry]) -> None:
    credentials, end_s = client_credentials(file.certificates, ADMIN), time.monotonic() + LEAVE_S
    while time.monotonic() < end_s:
        results = describe_all(file, credentials, [entry.node for entry in leaving])
        if not any(isinstance(each, NodeReply) for each in results.values()):
            return
        time.sleep(POLL_S)


def _announce(file: ClusterFile, host: str, serials: tuple[str, ...]) -> None:
    """Have the nodes of the other hosts deny a host's certificates, and report those that do not."""
    if not serials:
        _note(f"warning: the keys of {host} stay valid, since {_unknown_keys(file, host)}")
        return
    denied, leaving = deny_list(file.certificates), _nodes_on(file, host)
    others = [entry for entry in file.entries if entry not in leaving]
    for folder in {folder_of(entry.host) / "certs" for entry in others}:
        if folder.is_dir():  # Copying it again must not undo the revocation.
            copy_lists(file.certificates, folder)
    faults = announce(file, client_credentials(file.certificates, ADMIN), [x.node for x in others], serials)
    for other, fault in {x.host: faults[x.node] for x in others if x.node in faults}.items():
        _note(f"warning: {other} accepts the keys of {host} ({fault}) until you copy {denied} into its certs")
    if not faults:
        _note(f"revoked the keys of {host}; for clients to refuse them too, put {denied} next to their files")


def _unknown_keys(file: ClusterFile, host: str) -> str:
    return (
        f"{file.certificates / ISSUED_FILE} lists no certificate of {host}; add their serial numbers to "
        f"{deny_list(file.certificates)} on every host"
    )


def _vacate_ring(cluster: RemoteCluster, node: str, successors: list[str], args: argparse.Namespace) -> None:
    """Move a node's ring position to a standby, or else contract the ring."""
    for move in cluster.moves():
        await_move(move, args)
    config = cluster.config()
    for process in {*config.holders((FULL_RING,)), *config.failed}:
        if process.node != node:
            continue
        if standbys := [each for each in cluster.config().standbys if each.node in successors]:
            await_move(cluster.replace(process, by=standbys[0]), args)
        elif refusal := cluster.plan("contract", process).refusal:
            raise SpecError(
                f"{node} cannot leave the ring ({refusal}); first add a host, or keep fewer replicas with: "
                "crescando replicate"
            )
        else:
            await_move(cluster.contract(process), args)


def _promote_standby(cluster: RemoteCluster, node: str, successors: list[str]) -> None:
    """Keep the size of the router group when a member leaves, if a standby exists."""
    members = {member.node for member in cluster.members()}
    if node in members and (standbys := [each for each in successors if each not in members]):
        cluster.add_router(standbys[0])


def _renew(args: argparse.Namespace) -> None:
    lifetime_of(args.days)
    file, found = _survey(args.file, needs_roster=False)
    check_reachable(found.file.hosts)
    for host in map(checked_host, args.revoke):
        if not revoke(_authority(file).folder, host):
            raise SpecError(f"{_unknown_keys(file, host)}, or check the name")
        _note(f"revoked the certificates that {host} had so far")
    _write(file, found.file.entries, found.file.hosts, args)
    _note("copy the certs folder of each to its host; running nodes reload it")
    _note("if you have changed a setting, copy the whole folders and restart the hosts")


ACTIONS = {"init": _init, "add": _add, "replace": _replace, "remove": _remove, "renew": _renew}


def _survey(path: Path, *, needs_roster: bool) -> tuple[ClusterFile, Survey]:
    """Return the operator's file, and the cluster as its nodes report it."""
    file = read_cluster_file(path)
    if file.host:
        raise SpecError(f"{path} belongs to the host {file.host}; run this command on the operator's machine")
    credentials = client_credentials(file.certificates, ADMIN)
    found = survey(file, credentials)
    lists = [x.described.vitals.denied for x in found.results.values() if isinstance(x, NodeReply)]
    if lists and (forgotten := frozenset.intersection(*lists) - credentials.denied):
        _note(
            f"warning: the nodes deny {len(forgotten)} certificates that the list in {file.certificates} "
            "lacks, so new folders would accept them again; if this directory is an old copy, take that "
            "deny-list from a host, and repeat the command"
        )
    if found.roster is None:
        if needs_roster:
            raise SpecError(f"no node of {path} reports the cluster's roster; see: crescando status")
        _note(f"warning: no node reports the cluster's roster, so the hosts are taken from {path}")
    return file, found


def _nodes_on(file: ClusterFile, host: str) -> list[NodeEntry]:
    return [entry for entry in file.entries if checked_host(entry.host) == host]


def _required_nodes(file: ClusterFile, host: str) -> list[NodeEntry]:
    if not (entries := _nodes_on(file, host)):
        raise SpecError(f"the cluster has no host {host}; it has {', '.join(file.hosts)}")
    return entries


def _authority(file: ClusterFile) -> Authority:
    if not (file.certificates / AUTHORITY_KEY_FILE).exists():
        raise SpecError(f"{file.certificates} lacks the authority's key; run this command where that is kept")
    authority = Authority(file.certificates)
    if authority.cluster != file.name:
        raise SpecError(
            f"the authority in {file.certificates} belongs to the cluster {authority.cluster!r}, not "
            f"{file.name!r}; use that name, or another directory"
        )
    return authority


def _write(
    file: ClusterFile, entries: Iterable[NodeEntry], hosts: Sequence[str], args: argparse.Namespace
) -> ClusterFile:
    """Write the folders of some hosts and the operator's file, for a cluster with these nodes."""
    source, lifetime = listing(file, entries), lifetime_of(args.days)
    changed, authority = parse_cluster_file(file.path, source), _authority(file)
    for host in hosts:
        folder = write_folder(changed, source, host, authority, lifetime)
        nodes = [entry.node for entry in changed.entries if entry.host == host]
        record = {"host": host, "folder": str(folder), "nodes": nodes}
        print(json.dumps(record) if args.json else f"{folder}: {', '.join(nodes)}", flush=True)
    if lifetime is not None:
        _note(f"the certificates expire in {args.days:g} days; before then, run: crescando hosts renew")
    if authority.expires_soon:
        _note(f"warning: {expiry_warning(authority)}")
    return rewrite(file, source)


def _note(line: str) -> None:
    print(line, file=sys.stderr, flush=True)
