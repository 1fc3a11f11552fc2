"""Add a storage node to a cluster file, keeping its comments and layout."""

from __future__ import annotations

import codecs
import re
import shutil
from typing import Any

import tomlkit

from crescando.errors import SpecError
from crescando.nodes.clusterfile import ClusterFile, NodeEntry, read_cluster_file


def add_storage(file: ClusterFile, address: str | None) -> tuple[ClusterFile, NodeEntry]:
    """Write one more standby into the file, and return the new file and that node.

    Raises `SpecError`, and changes nothing, if the result is invalid or cannot be written.
    """
    node = f"s{1 + sum(each.role == 'storage' for each in file.entries)}"
    path = file.path.resolve()
    draft = path.with_name(f".{path.name}.new")
    try:
        content = path.read_bytes()
        is_utf16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
        document = tomlkit.parse(content.decode("utf-16" if is_utf16 else "utf-8-sig"))
        storages: Any = document.setdefault("storages", tomlkit.table())
        storages["standby"] = storages.get("standby", 0) + 1
        if address is not None:
            document.setdefault("addresses", tomlkit.table())[node] = address
        draft.write_bytes(tomlkit.dumps(document).encode())
        shutil.copymode(path, draft)
        _check(read_cluster_file(draft), node)
        draft.replace(path)
    except SpecError as error:
        problem = str(error).removeprefix(f"{draft}: ")
        raise SpecError(f"{node} cannot be added: {problem}; choose another with --address") from error
    except OSError as error:
        raise SpecError(f"{file.path} cannot be changed: {error.strerror}") from error
    finally:
        draft.unlink(missing_ok=True)
    changed = read_cluster_file(file.path)
    return changed, changed.entry(node)


def _check(file: ClusterFile, node: str) -> None:
    """Refuse an address of this host that is in use. That of another host cannot be checked."""
    entry = file.entry(node)
    if not re.fullmatch(r"[\w.:%-]+", entry.host):
        raise SpecError(f"{entry.host!r:.100} is no host name or address")
    if is_local(entry) and (error := entry.bind_error(file.listen)):
        raise SpecError(f"it cannot listen at {entry.address}: {error.strerror}")


def is_local(entry: NodeEntry) -> bool:
    """Return whether a node's address belongs to this host."""
    return entry.bind_error(port=0) is None
