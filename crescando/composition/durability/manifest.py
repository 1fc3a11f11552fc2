"""The manifest, which describes the current checkpoint of a directory and has a checksum of its own."""

from zlib import crc32

import msgspec

from crescando.composition.durability import format as stored
from crescando.composition.durability.disk import Disk, ReadableDisk, damaged

MANIFEST = "manifest.json"


class _Envelope(msgspec.Struct):
    crc32: int
    checkpoint: msgspec.Raw


def encode_manifest(manifest: stored.Manifest) -> bytes:
    """Return the content of a manifest's file."""
    body = msgspec.json.encode(manifest)
    return msgspec.json.encode(_Envelope(crc32(body), msgspec.Raw(body)))


def write_manifest(disk: Disk, folder: str, manifest: stored.Manifest) -> None:
    """Make a checkpoint the current one."""
    disk.write(f"{folder}/{MANIFEST}", encode_manifest(manifest))


def read_manifest(source: ReadableDisk, folder: str, name: str = MANIFEST) -> stored.Manifest:
    """Return the current checkpoint's manifest, or a named one; raises `DiskError` if it is damaged."""
    path = f"{folder}/{name}"
    try:
        envelope = msgspec.json.decode(source.read(path), type=_Envelope)
        if crc32(bytes(envelope.checkpoint)) != envelope.crc32:
            raise damaged(source, path, "the manifest does not match its checksum")
        return msgspec.json.decode(envelope.checkpoint, type=stored.Manifest)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise damaged(source, path, f"the manifest is corrupt: {error}") from error
