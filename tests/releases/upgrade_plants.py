"""Copies of a release with a planted fault, which prove that the checks of an upgrade can fail."""

import os
import shutil
import signal

from tests.cluster.nodes.clusters import until

APPENDED_FIELD = """
class _EncodedConfig(_EncodedConfig, frozen=True, array_like=True, tag="rubberband/7"):
    appended: int = 0
"""

WRONG_ROW_ON_SIGNAL = """
def _plant(*_):
    import gc, pathlib

    gc.unfreeze()  # Frozen objects are not listed.
    for engine in [each for each in gc.get_objects() if type(each) is ScanEngine]:
        for table in engine.tables_to_change().values():
            if table.schema.name == "planted":
                next(table.all_segments()).put(0, {table.schema.column("n").id: -1})
                pathlib.Path("planted").touch()


def _plant_on_signal():
    import signal, threading

    if threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGUSR1, _plant)


_plant_on_signal()
"""


def with_appended_field(installation, folder):
    """Return a copy of today's release that appends a field to a Config of the previous level."""
    return _extended(installation, folder, "routing/rubberband/config.py", APPENDED_FIELD)


def with_wrong_rows(installation, folder):
    """Return a copy of a release whose storage nodes obey `plant_wrong_row`."""
    return _extended(installation, folder, "engine/scan/engine.py", WRONG_ROW_ON_SIGNAL)


def plant_wrong_row(hosts, address):
    """Change the column ``n`` in one row of the table ``planted``, in the memory of one host."""
    [pid] = [pid for node, pid in hosts.pids(address).items() if node.startswith("s")]
    os.kill(pid, signal.SIGUSR1)
    until((hosts.folder_of(address) / "planted").exists, "the wrong row is planted")


def _extended(installation, folder, module, code):
    """Copy a checkout's package, and append code to one of its modules."""
    shutil.copytree(installation.source / "crescando", folder / "crescando")
    with (folder / "crescando" / module).open("a") as file:
        file.write(code)
    path = os.pathsep.join([str(folder), installation.variables["PYTHONPATH"]])
    return installation._replace(source=folder, variables=installation.variables | {"PYTHONPATH": path})
