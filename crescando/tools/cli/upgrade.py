"""``crescando upgrade`` and ``crescando upgrade finalize``; see `cluster.nodes.launch.upgrade`."""

import argparse
import json
from typing import TYPE_CHECKING, Any

from crescando.errors import RefusedError, SpecError
from crescando.levels import LEVEL, VERSION
from crescando.tools.cli.clusters import add_cluster_options, connected, find_file
from crescando.tools.cli.restart import add_restart_options, current_file, rolling_restart

if TYPE_CHECKING:
    from crescando.cluster.nodes.monitor.health import Health

SPREAD_S = 10.0
"""How long ``finalize`` waits for every router to learn of the new level."""


def register(commands: Any) -> None:
    upgrade = commands.add_parser(
        "upgrade",
        help="restart the hosts on this version one at a time, and then finalize the upgrade",
        description="Restart each node that runs another version than this command, and wait until the "
        "cluster is ready again. Install this version on the hosts first. Until 'crescando upgrade "
        "finalize', any host can be rolled back, and only clients of the previous version can connect.",
    )
    upgrade.add_argument(
        "step",
        nargs="?",
        choices=("finalize",),
        help="make the upgrade final, once every node runs this version",
    )
    add_restart_options(upgrade)
    add_cluster_options(upgrade)
    upgrade.set_defaults(run=_run)


def _run(args: argparse.Namespace) -> int:
    if args.step is None:
        return _upgrade(args)
    if args.exec is not None:
        raise SpecError("'upgrade finalize' restarts no node; omit --exec")
    return _finalize(args)


def _upgrade(args: argparse.Namespace) -> int:
    from crescando.cluster.nodes.launch.upgrade import upgrade_nodes

    file, folder = find_file(args.file)
    file = current_file(file, folder)
    if args.exec is None and len(file.hosts) > 1:
        raise SpecError(
            "the cluster has several hosts; specify how to restart one on the new version, such as "
            "--exec 'ssh {host} systemctl restart --no-block crescando'"
        )
    rolling = rolling_restart(file, folder, args)
    upgrade_nodes(rolling, starts_nodes=args.exec is not None)
    is_pending = rolling.fetch_health().versions.is_pending
    if args.json:
        print(json.dumps({"version": VERSION, "is_final": not is_pending}))
    else:
        next_step = "; to admit clients of that version, run: crescando upgrade finalize"
        print(f"all nodes run crescando {VERSION}{next_step if is_pending else ''}")
    return 0


def _finalize(args: argparse.Namespace) -> int:
    from crescando.cluster.nodes.credentials import observer_credentials
    from crescando.cluster.nodes.discovery import survey
    from crescando.cluster.nodes.launch.rolling import wait_for
    from crescando.cluster.nodes.launch.upgrade import finalization
    from crescando.cluster.nodes.monitor.health import fetch_health

    file, folder = find_file(args.file)
    credentials = observer_credentials(folder / file.certificates)
    if (fetch_health(file, credentials).versions.level or 0) < LEVEL:
        found = survey(file, credentials)
        order = finalization(found)
        with connected(found.file, folder) as store:
            try:
                store.cluster._finalize(order)
            except RefusedError as error:
                raise SpecError(f"the upgrade was not finalized: {error}") from error
        wait_for(lambda: fetch_health(file, credentials), SPREAD_S, _lagging_router)
    if args.json:
        print(json.dumps({"version": VERSION, "is_final": True}))
    else:
        print(f"the upgrade to crescando {VERSION} is final; clients can now be upgraded")
    return 0


def _lagging_router(health: Health) -> str:
    for node in health.nodes:
        is_member = node.entry.role == "router" and node.host is not None and not node.host.is_standby
        if is_member and node.described is not None and node.described.cluster_level < LEVEL:
            return f"{node.entry.node} has not learned of the finalization"
    return ""
