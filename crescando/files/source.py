"""Read a local file, repeatedly, as decompressed bytes or as blocks of whole UTF-8 lines.

Compression is detected from the first bytes, and the format from those and the name. Text is UTF-8 unless the
user names an encoding. A pipe is first copied to a temporary file.
"""

import codecs
import gzip
import lzma
import os
import re
import shutil
import sys
import tempfile
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import PurePath
from typing import IO, Any, NamedTuple
from xml.etree.ElementTree import ParseError

import numpy as np
import pyarrow as pa

from crescando.common.paths import is_url
from crescando.common.text import UNMARKED_UTF16
from crescando.errors import FileError
from crescando.files.base import Findings, Indices, shown
from crescando.files.package import Package

BLOCK_BYTES = 4 << 20
RECORD_BYTES_MAX = 32 << 20
"""A longer record, as from a missing closing quote, is an error. No row of this size can be staged."""

FORMATS = ("csv", "tsv", "jsonl", "json", "xlsx", "parquet", "arrow")
_SUFFIXES = {f".{each}": each for each in FORMATS} | {
    ".tab": "tsv",
    ".ndjson": "jsonl",
    ".geojson": "json",
    ".xlsm": "xlsx",
    ".pq": "parquet",
    **dict.fromkeys((".feather", ".arrows", ".ipc"), "arrow"),
}
_SIGNATURES = {"parquet": rb"PAR1[\x00-\x08\x0e-\x1f]", "arrow": rb"ARROW1\0|FEA1\0|\xff{4}"}
_UNSUPPORTED = {
    "an .xls or encrypted workbook; save it as .xlsx without a password": rb"\xd0\xcf\x11\xe0",
    "an Avro file; convert it to Parquet": rb"Obj\x01",
    "an ORC file; convert it to Parquet": rb"ORC[^\n]{0,16}[\0-\x08]|ORC\n.{0,8}\0",
    "a SQLite database; export each table as CSV": rb"SQLite format 3\0",
    "a PDF document; save the table as CSV": rb"%PDF-\d",
    "an XML or HTML document; save the table as CSV": rb"(?i)(\xef\xbb\xbf)?\s*<(\?xml |!doctype |html[ >])",
    "compressed with LZ4; decompress it first": rb"\x04\x22\x4d\x18",
}
_COMPRESSIONS = {".gz": "gzip", ".bz2": "bz2", ".xz": "xz", ".zst": "zstd", ".zstd": "zstd", ".zip": "zip"}
_MAGIC = {
    "gzip": rb"\x1f\x8b",
    "bz2": rb"BZh[1-9](1AY&SY|\x17rE8P)",
    "xz": rb"\xfd7zXZ\0",
    "zstd": rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18",
    "zip": rb"PK(\x03\x04|\x05\x06)",
}
_ENCODING_FIX = "specify the file's --encoding, such as cp1252, utf-16 or utf-16-le, or save it as UTF-8"

_SPLIT_LINES = 1 << 18
_DAMAGE = (OSError, EOFError, zlib.error, lzma.LZMAError, zipfile.BadZipFile, pa.ArrowInvalid)


class LineBlock(NamedTuple):
    """Whole lines, and the number of the first."""

    data: bytes
    line: int
    is_last: bool


def format_of(name: str) -> tuple[str | None, str | None]:
    """Return the format and compression that a file name implies."""
    path = PurePath(name.lower())
    compression = _COMPRESSIONS.get(path.suffix)
    return _SUFFIXES.get(PurePath(path.stem).suffix if compression else path.suffix), compression


def local_path(path: str | os.PathLike[str]) -> str:
    """Return a path as a string, rejecting URLs."""
    name = os.fspath(path) if isinstance(path, str | os.PathLike) else ""
    if is_url(name):
        # The rest of a URL can contain a password.
        url = f"{name.partition(':')[0]}://..."
        raise FileError(f"expected the path of a local file, not a URL ({url}); for a pipe, specify -")
    if not name or "\0" in name:
        raise FileError(f"expected the path of a local file, not {path!r:.200}")
    return os.path.expanduser(name)


def line_ends(array: Indices) -> Indices:
    """Return the offset of the last byte of each LF, CRLF and CR."""
    feeds, returns = array == 10, array == 13
    returns[:-1] &= ~feeds[1:]
    return np.flatnonzero(feeds | returns)


def split_lines(data: bytes) -> Iterator[bytes]:
    """Split whole lines so that readers' arrays with an entry per line stay small. Yields at least once."""
    if len(data) <= _SPLIT_LINES or count_lines(data) <= _SPLIT_LINES:
        yield data
    elif (middle := re.compile(rb"\r\n?|\n").search(data, len(data) // 2)) and middle.end() < len(data):
        yield from split_lines(data[: middle.end()])
        yield from split_lines(data[middle.end() :])
    else:
        # The last line is longer than all others together.
        cut = max(data.rfind(end, 0, len(data) // 2) for end in (b"\n", b"\r")) + 1
        cut += data[cut - 1 : cut + 1] == b"\r\n"
        yield from split_lines(data[:cut])
        yield data[cut:]


def count_lines(data: bytes) -> int:
    """Count LF, CRLF and CR line ends."""
    array = np.frombuffer(data, np.uint8)
    ends = array == 10
    if b"\r" in data:
        returns = array == 13
        ends[1:] &= ~returns[:-1]
        ends |= returns
    return int(np.count_nonzero(ends))


class SourceFile:
    """An open input file. `stack` closes it."""

    def __init__(self, stack: ExitStack, path: str, encoding: str | None, findings: Findings) -> None:
        self._stack, self._findings, self._name = stack, findings, path
        try:
            file = sys.stdin.buffer if path == "-" else stack.enter_context(open(path, "rb"))  # noqa: SIM115
        except OSError as error:
            raise FileError(f"cannot open the file: {error.strerror}") from error
        self._file = file if path != "-" and file.seekable() else self._spooled(file)
        self.size = os.fstat(self._file.fileno()).st_size
        self.position = 0
        self._compression = _recognized(_MAGIC, os.pread(self._file.fileno(), 16, 0))
        self._is_workbook = self._compression == "zip" and self._has_sheets()
        if self._is_workbook:
            self._compression = None
        if self._compression:
            findings.notes["compression"] = f"compression: {self._compression}"
        with self._open() as stream:
            self._head = stream.read(1024)
        is_nested = not self._is_workbook and _recognized(_MAGIC, self._head)
        if self._head[257:263] in (b"ustar\0", b"ustar ") or is_nested:
            raise FileError("this is a tar archive or a nested archive; extract the file first")
        if problem := _recognized(_UNSUPPORTED, self._head):
            raise FileError(f"this is {problem}")
        self.is_empty = not self._head
        self._encoding = encoding

    def format(self) -> str:
        """Detect the format from the content and the name."""
        named = format_of(self._name)[0]
        if signed := "xlsx" if self._is_workbook else _recognized(_SIGNATURES, self._head):
            return signed
        start = self._head.decode(self._encoding or "utf-8", "replace").removeprefix("\ufeff").lstrip()
        if re.match(r'\{\s*"', start):
            return "jsonl" if named == "jsonl" else "json"
        if re.match(r'\[\s*\{\s*"', start):
            return "json"
        is_array = re.match(r'\[\s*([]["{]|(-?[\d.]+|true|false|null)\s*[],])', start)
        return "json" if is_array and named in (None, "jsonl") else named or "csv"

    def seekable(self) -> IO[bytes]:
        """Return the decompressed content of a binary format, for random access."""
        if self._encoding not in (None, "utf-8", "utf-8-sig"):
            raise FileError("--encoding applies only to CSV, TSV and JSON; omit it")
        if not self._compression:
            self._file.seek(0)
            return self._file
        with self._open() as stream:
            return self._spooled(stream)

    def blocks(self) -> Iterator[LineBlock]:
        """Yield the content as whole lines."""
        rest, line = b"", 1
        for chunk, is_last in self.decoded():
            data = rest + chunk
            # A final CR may be the first half of CRLF.
            cut = len(data) if is_last else max(data.rfind(b"\n"), data.rfind(b"\r", 0, -1)) + 1
            data, rest = data[:cut], data[cut:]
            if len(rest) > RECORD_BYTES_MAX:
                raise FileError(f"the line exceeds {RECORD_BYTES_MAX >> 20} MiB; check the format", line)
            if data or is_last:
                yield LineBlock(data, line, is_last)
                line += count_lines(data)

    def decoded(self) -> Iterator[tuple[bytes, bool]]:
        """Yield chunks of whole UTF-8 characters without a byte order mark, and whether each is the last."""
        decoder = codecs.getincrementaldecoder(self._encoding or "utf-8-sig")()
        line, previous = 1, b""
        for chunk, is_last in self._chunks():
            try:
                data = decoder.decode(chunk, is_last).encode()
            except UnicodeDecodeError as error:
                before = error.object[: error.start].decode(error.encoding, "replace").encode()
                invalid, name = error.object[error.start : error.end], self._encoding or "UTF-8"
                line += count_lines(previous + before) - count_lines(previous)
                raise FileError(f"{invalid!r} is not valid {name}; {_ENCODING_FIX}", line) from None
            if not previous:
                data = data.removeprefix(codecs.BOM_UTF8)
                if self._encoding != "utf-8" and UNMARKED_UTF16.match(data):
                    raise FileError(f"a NUL byte suggests UTF-16 or a binary file; {_ENCODING_FIX}", 1)
            yield data, is_last
            if not is_last:
                line += count_lines(data) - (previous + data[:1] == b"\r\n")
                previous = data[-1:] or previous

    def _has_sheets(self) -> bool:
        # RuntimeError is raised for an encrypted member.
        with suppress(*_DAMAGE, ParseError, RuntimeError):
            return Package(self._file).workbook() is not None
        return False

    def _chunks(self) -> Iterator[tuple[bytes, bool]]:
        with self._open() as stream:
            data = stream.read(BLOCK_BYTES)
            while True:
                following = stream.read(BLOCK_BYTES)
                self.position = os.lseek(self._file.fileno(), 0, os.SEEK_CUR)
                if len(following) < BLOCK_BYTES:
                    # A short tail joins the last chunk, which therefore contains any footer.
                    yield data + following + stream.read(), True
                    return
                yield data, False
                data = following

    @contextmanager
    def _open(self) -> Iterator[Any]:
        try:
            with ExitStack() as stack:
                file = stack.enter_context(open(self._file.fileno(), "rb", closefd=False))
                file.seek(0)
                yield stack.enter_context(self._decompressed(file))
        except _DAMAGE as error:
            raise FileError(f"the file is truncated or damaged ({error}); obtain a complete copy") from error

    def _decompressed(self, file: IO[bytes]) -> Any:
        match self._compression:
            case "gzip":
                return gzip.open(file)
            case "bz2" | "zstd":
                return pa.CompressedInputStream(file, self._compression)
            case "xz":
                return lzma.open(file)
            case "zip":
                return self._member(zipfile.ZipFile(file))
        return file

    def _member(self, archive: zipfile.ZipFile) -> IO[bytes]:
        names = [name for name in archive.namelist() if not re.search(r"/$|^__MACOSX/|(^|/)\.\w", name)]
        if "[Content_Types].xml" in names or "content.xml" in names:
            raise FileError("this is an office document, but not an .xlsx workbook; save it as .xlsx or CSV")
        # JSON files and workbooks that accompany another data file are usually its documentation.
        known = [name for name in names if format_of(name)[0]]
        names = [name for name in known if format_of(name)[0] not in ("json", "xlsx")] or known or names
        if len(names) != 1:
            raise FileError(f"the archive has {len(names)} data files {names[:5]}; extract the one to load")
        self._name = names[0]
        self._findings.notes["compression"] = f"compression: zip, member {shown(self._name)}"
        try:
            return archive.open(self._name)
        except RuntimeError as error:  # Encryption, or an unsupported method.
            raise FileError(f"cannot read the archive ({error}); extract the file first") from error

    def _spooled(self, stream: IO[bytes]) -> IO[bytes]:
        copy = self._stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
        shutil.copyfileobj(stream, copy)
        copy.seek(0)
        return copy


def _recognized(signatures: dict[str, bytes], head: bytes) -> str | None:
    return next((name for name, pattern in signatures.items() if re.match(pattern, head)), None)
