"""List the files of one load: a single file, or those in a folder or matching a pattern.

Folders are searched recursively, without hidden and bookkeeping files. All files must have one format. Folder
names such as ``year=2024`` become columns. Delta Lake, Hudi and Iceberg tables are refused.
"""

import glob
import os
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import PurePath
from urllib.parse import unquote

from crescando.errors import FileError, counted
from crescando.files.base import FILE_STRIDE, Findings, RowBatch
from crescando.files.source import SourceFile, format_of

FILES_MAX = 1_000_000

_HIVE_NULL = "__HIVE_DEFAULT_PARTITION__"
_TABLE_FORMATS = {"_delta_log": "a Delta Lake", ".hoodie": "a Hudi"}
_UNCOMMITTED = ("_temporary", "_spark_metadata")


class Dataset:
    """Files of one format, of which one is open at a time.

    `partitions` maps each column that folder names such as ``year=2024`` define to its value per file.
    """

    def __init__(
        self, stack: ExitStack, name: str, format: str | None, encoding: str | None, findings: Findings
    ) -> None:
        self._encoding, self._findings = encoding, findings
        self._single: SourceFile | None = None
        self.partitions: dict[str, list[str | None]] = {}
        self._warned: dict[object, tuple[str, set[str]]] = {}
        self._done = 0  # The bytes of the files finished in this pass.
        is_pattern = not os.path.lexists(name) and re.search(r"[*?[]", name)
        if name == "-" or not (is_pattern or os.path.isdir(name)):
            # A pipe cannot be opened again.
            self._source = self._single = SourceFile(stack, name, encoding, findings)
            self.paths, self.size, self.format = [name], self._single.size, format or self._single.format()
            return
        root, found = _matches(name) if is_pattern else (name, [name])
        self.paths = findings.files = self._listed(found, format)
        self.size = sum(map(os.path.getsize, self.paths))
        self.format = self._common_format(format)
        self.partitions = _partitions(root, self.paths)
        findings.notes["files"] = f"files: {len(self.paths):,}"
        if self.partitions:
            findings.notes["partitions"] = f"columns from folder names: {', '.join(self.partitions)}"

    @property
    def position(self) -> int:
        """The bytes read in this pass."""
        return min(self.size, self._done + self._source.position)

    @contextmanager
    def open(self, index: int) -> Iterator[tuple[SourceFile, Findings]]:
        """Open one file. Its errors and findings are attributed to it."""
        if self._single:
            yield self._single, self._findings
            return
        path, own = self.paths[index], Findings(unit=self._findings.unit)
        try:
            with ExitStack() as stack:
                self._source = SourceFile(stack, path, self._encoding, own)
                yield self._source, own
        except FileError as error:
            error.path = error.path or path
            raise
        for topic, note in own.notes.items():
            self._findings.notes.setdefault(topic, note)
        for topic, warning in own.warnings.items():
            self._warn(topic, path, warning)

    def batches(self, read: Callable[[SourceFile, Findings], Iterable[RowBatch]]) -> Iterator[RowBatch]:
        """Yield the rows of all files, with the line numbers that `Findings.locate` resolves."""
        first: tuple[str, set[str]] | None = None
        self._done = 0
        for index, path in enumerate(self.paths):
            names: set[str] = set()
            with self.open(index) as (source, findings):
                for columns, lines in read(source, findings):
                    names.update(columns)
                    yield RowBatch(columns, lines + index * FILE_STRIDE)
            self._done += source.size
            # JSON writers omit NULL values, and with them whole columns.
            if names and "json" not in self.format:
                first = first or (path, names)
                if differing := sorted(names ^ first[1]):
                    problem = f"only one of this file and {first[0]} has the columns {', '.join(differing)}"
                    self._warn("columns", path, f"{problem}; they are NULL where they are missing")

    def _warn(self, topic: object, path: str, warning: str) -> None:
        """Report the first file with a warning on a topic, and count the others."""
        first, paths = self._warned.setdefault(topic, (f"{path}: {warning}", set()))
        paths.add(path)
        others = f" (likewise in {counted(len(paths) - 1, 'other file')})" if len(paths) > 1 else ""
        self._findings.warnings["files", topic] = first + others

    def _listed(self, found: list[str], format: str | None) -> list[str]:
        """List the files in load order. In folders, skip those of another format, with a warning."""
        paths: dict[str, None] = {}
        for each in found:
            for path in self._walk(each, ()) if os.path.isdir(each) else [each]:
                paths[path] = None
                if len(paths) > FILES_MAX:
                    raise FileError(f"there are more than {FILES_MAX:,} files; load them in parts")
        for folder in {parent for each in found for parent in PurePath(os.path.abspath(each)).parents}:
            _refuse_table_format(str(folder))
        formats = {path: format_of(path)[0] for path in paths}
        present = set(formats.values()) - {None}
        wanted = {format} if format in present else present or {None}
        # A folder can hold documentation. A pattern names exactly what to load.
        named = set(found)
        if skipped := [path for path in paths if formats[path] not in wanted and path not in named]:
            self._findings.warnings["skipped"] = (
                f"skipped {counted(len(skipped), 'file')} of another type, such as {skipped[0]}; "
                "a pattern selects files explicitly"
            )
        return sorted(paths.keys() - skipped, key=_natural)

    def _walk(self, folder: str, above: tuple[str, ...]) -> Iterator[str]:
        if (real := os.path.realpath(folder)) in above:
            raise FileError(f"the link {folder} leads to a folder that contains it; remove it")
        _refuse_table_format(folder)
        try:
            names = os.listdir(folder)
        except OSError as error:
            raise FileError(f"cannot list the folder: {error.strerror}", path=folder) from error
        for name in names:
            path = os.path.join(folder, name)
            if name in _UNCOMMITTED:
                self._findings.warnings[name] = (
                    f"{path} exists, so the files may be from an unfinished job; check that it has ended"
                )
            if _is_hidden(name):
                if name[0] == "_" and format_of(name)[0]:
                    self._findings.warnings["hidden"] = f"skipped {path}, because its name begins with _"
            elif os.path.isdir(path):
                yield from self._walk(path, (*above, real))
            elif os.path.isfile(path):
                yield path
            else:
                raise FileError("this is not a regular file; remove it, or use a pattern", path=path)

    def _common_format(self, given: str | None) -> str:
        """Return the format of the files, and drop the empty ones that Spark writes."""
        formats: dict[str, str] = {}
        kept = []
        for index, path in enumerate(self.paths):
            with self.open(index) as (source, _):
                if not source.is_empty or format_of(path)[0] in ("parquet", "arrow", "xlsx"):
                    kept.append(path)
                    format = given or source.format()
                    # Spark names JSON Lines .json, and a part with one row must not be taken for a document.
                    is_part = not given and format == "json" and PurePath(path).name.startswith("part-")
                    formats.setdefault("jsonl" if is_part else format, path)
        self.paths[:] = kept
        if not formats:
            raise FileError("there are no data files; check the path")
        if formats.keys() == {"json", "jsonl"}:
            return "json"
        if len(formats) > 1:
            examples = " and ".join(list(formats.values())[:2])
            raise FileError(f"{examples} have different formats; select one with --format or a pattern")
        return next(iter(formats))


def _is_hidden(name: str) -> bool:
    """Return whether an entry is bookkeeping, such as ``_SUCCESS``, a checksum or Excel's lock file."""
    return name.startswith((".", "~$")) or name.endswith(".crc") or (name[0] == "_" and "=" not in name)


def _refuse_table_format(folder: str) -> None:
    kind = next((kind for x, kind in _TABLE_FORMATS.items() if os.path.isdir(os.path.join(folder, x))), None)
    if kind or glob.glob(os.path.join(glob.escape(folder), "metadata", "*.metadata.json")):
        raise FileError(
            f"{folder} is {kind or 'an Iceberg'} table, whose files include deleted rows; "
            "write its current rows as plain Parquet first"
        )


def _natural(path: str) -> tuple[list[str | int], str]:
    """Sort ``part-9`` before ``part-10``, since the order decides which duplicate key wins."""
    return [int(x) if n % 2 else x for n, x in enumerate(re.split(r"([0-9]+)", path))], path


def _matches(pattern: str) -> tuple[str, list[str]]:
    """Return the folder below which partition columns are read, and the outermost matches."""
    parts = PurePath(pattern).parts
    n_fixed = next(n for n, part in enumerate(parts) if re.search(r"[*?[]", part))
    found = {}
    for path in sorted(map(PurePath, glob.iglob(pattern, recursive=True))):
        is_hidden = any(_is_hidden(x) and x not in parts for x in path.parts[n_fixed:])
        if not is_hidden and not any(parent in found for parent in path.parents):
            found[path] = str(path)
    if not found:
        raise FileError("cannot open the file: no file has this name or matches it as a pattern")
    while n_fixed and "=" in parts[n_fixed - 1]:
        n_fixed -= 1
    return str(PurePath(*parts[:n_fixed])), list(found.values())


def _partitions(root: str, paths: list[str]) -> dict[str, list[str | None]]:
    columns: dict[str, list[str | None]] = {}
    for index, path in enumerate(paths):
        folders = PurePath(os.path.relpath(path, root)).parts[:-1]
        try:
            split = (each.split("=", 1) for each in folders if "=" in each[1:])
            pairs = [[unquote(x, errors="strict").encode().decode() for x in pair] for pair in split]
        except UnicodeError:
            raise FileError("a folder name is not valid UTF-8; rename it", path=path) from None
        names = [name for name, _ in pairs]
        if len(set(names)) < len(names) or (index and set(names) != columns.keys()):
            raise FileError(
                f"its folders define the columns ({', '.join(names)}), but every file needs the same "
                f"distinct ones ({', '.join(columns or dict.fromkeys(names))}); select files with a pattern",
                path=path,
            )
        for name, value in pairs:
            columns.setdefault(name, []).append(None if value == _HIVE_NULL else value)
    return columns
