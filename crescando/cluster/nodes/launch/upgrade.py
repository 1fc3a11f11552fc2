"""The two steps of a rolling upgrade: restart the nodes on this release, and raise the cluster's level.

Neither keeps any state, so each can be repeated after an interruption.
"""

from dataclasses import replace

from crescando.cluster.nodes.clusterfile import NodeEntry
from crescando.cluster.nodes.discovery import NodeReply, Survey
from crescando.cluster.nodes.launch.rolling import SETTLE_S, RollingRestart, cluster_readiness, wait_for
from crescando.cluster.nodes.monitor.health import Health
from crescando.cluster.nodes.monitor.versions import Versions
from crescando.errors import PluginError, SpecError
from crescando.levels import LEVEL, PREVIOUS_LEVEL, VERSION, release_of
from crescando.roles.protocol.discovery import NodeState
from crescando.routing.control import Finalize


def upgrade_nodes(rolling: RollingRestart, *, starts_nodes: bool) -> None:
    """Restart every node that runs another version than this one.

    With `starts_nodes`, the means of restarting also starts a stopped node, such as that of an interrupted
    run. Raises the errors of `RollingRestart.run`.
    """
    health, _ = wait_for(rolling.fetch_health, min(SETTLE_S, rolling.timeout_s))
    _refuse_later_release(health)
    _refuse_unsupported_release(health.versions)
    stopped = _stopped_on_one_host(health) if starts_nodes else []
    for entry in stopped[:1] if rolling.by_host else stopped:
        rolling.restart(entry)
    if stopped or all(node.described or node.is_removed for node in health.nodes):
        # The host that an interrupted run has restarted may still be catching up.
        health, _ = wait_for(rolling.fetch_health, rolling.timeout_s)
        _refuse_unsupported_release(health.versions)
    if reason := cluster_readiness(health):
        raise SpecError(f"refusing to upgrade: {reason}; retry when 'crescando status --wait' succeeds")
    outdated = [x.entry for x in health.nodes if x.described is not None and x.described.version != VERSION]
    if not outdated:
        return
    try:
        replace(rolling, version=VERSION).run(outdated)
    except SpecError as error:
        if not isinstance(error, PluginError) and len(rolling.file.hosts) > 1:
            raise
        # The launcher of a single host starts its nodes from its own installation.
        stop = "run 'crescando down', and then 'crescando up -d' of the new version"
        backup = "" if rolling.file.data_dir else "; the rows survive that only in a backup"
        raise type(error)(f"{error}. To upgrade with a stop instead, {stop}{backup}") from error


def _refuse_later_release(health: Health) -> None:
    for node in health.nodes:
        if node.described is not None and node.described.level > LEVEL:
            raise SpecError(
                f"{node.entry.node} runs crescando {node.described.version}, but this command is of "
                f"{VERSION}; use the later version, or roll back with: crescando restart --rolling"
            )


def _refuse_unsupported_release(versions: Versions) -> None:
    """Refuse a cluster or a client that is two releases behind, since this release cannot serve either."""
    previous, unsupported = release_of(PREVIOUS_LEVEL), release_of(PREVIOUS_LEVEL - 1)
    if versions.level is not None and versions.level < PREVIOUS_LEVEL:
        raise SpecError(
            f"refusing to upgrade: the cluster is still at version {release_of(versions.level)}; with "
            f"crescando {previous}, first run 'crescando upgrade' and then 'crescando upgrade finalize'"
        )
    if clients := versions.clients.get(unsupported):
        raise SpecError(
            f"refusing to upgrade: these clients run crescando {unsupported}, which {VERSION} does not "
            f"support: {', '.join(clients)}; first upgrade them to {previous}"
        )


def _stopped_on_one_host(health: Health) -> list[NodeEntry]:
    """Return the silent nodes if they are on one host, and the cluster can spare all nodes of that host."""
    nodes = [each for each in health.nodes if not each.is_removed]
    silent = [each.entry for each in nodes if each.described is None]
    hosts = {each.host for each in silent}
    others = [each for each in nodes if each.entry.host not in hosts]
    is_serving = bool(others) and all(x.state in (NodeState.SERVING, NodeState.STANDBY) for x in others)
    return silent if len(hosts) == 1 and is_serving else []


def finalization(found: Survey) -> Finalize:
    """Return the order that raises the cluster to this release's level.

    It is valid only under the surveyed roster, and every process in that has reported its version itself.

    Raises
    ------
    SpecError
        If a node runs an earlier release, or its version is unknown.
    """
    roster = found.roster
    replies = {node: each.described for node, each in found.results.items() if isinstance(each, NodeReply)}
    if outdated := [f"{node} ({each.version})" for node, each in replies.items() if each.level < LEVEL]:
        raise SpecError(
            f"cannot finalize the upgrade to {VERSION}, because these nodes run an earlier version: "
            f"{', '.join(outdated)}; first run: crescando upgrade"
        )
    if roster is None or not any(each.config for each in replies.values()):
        raise SpecError("cannot finalize the upgrade, because no router responds; see: crescando status")
    unknown = []
    for record in roster.nodes:
        reply = replies.get(record.node)
        is_running = (
            reply is not None
            and reply.roster is not None
            and reply.roster.start == roster.start
            and any(each.process == record.process for each in reply.hosts)
        )
        if record.standing == "member" and not is_running:
            unknown.append(record.node)
    if unknown:
        raise SpecError(
            f"cannot finalize the upgrade to {VERSION}, because these nodes are not running: "
            f"{', '.join(unknown)}; start them, or remove them with: crescando remove NODE --for-good"
        )
    return Finalize(LEVEL, roster.start, roster.version)
