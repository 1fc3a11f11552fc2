"""Parse and validate the options of Spark reads, writes and change streams, without contacting a cluster.

Unknown and inapplicable options are errors, because a misspelt one would otherwise be silently ignored.
"""

import json
import os
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Literal, get_args

from crescando.client.bulk.repeats import MayDiffer
from crescando.client.feeds.feed import RETAIN_S_MAX, RETAIN_S_MIN
from crescando.errors import SpecError, nearest_name
from crescando.registry import Choice, plugin
from crescando.schema import Partition
from crescando.spark.connections import ConnectionInfo
from crescando.spark.environment import ENVIRONMENT, local_defaults
from crescando.spark.files import shipped_name
from crescando.spark.predicates.predicate import RESOLVED_OPTION

Write = Literal["insert", "upsert", "update", "delete", "overwrite"]
Rule = Literal["fail", "keep", "replace"]
Keep = Literal["latest", "all"]

LOAD_LEASE_S = 3600.0
RETAIN_S = 600.0

CLIENT = "app"

_NAME = re.compile(r"\s*`((?:[^`]|``)+)`\s*,|([^,]*),")
"""One item of a column list: in backticks, as in Spark SQL, or plain."""

_CHECKPOINT = "checkpointlocation"
_VARYING_INPUTS = "crescando.varying_inputs"
_SPARK_OPTIONS = frozenset({_CHECKPOINT, "queryname", "outputmode", _VARYING_INPUTS, RESOLVED_OPTION})
"""Streaming options that Spark passes to every sink, and those that the optimizer rule adds."""


@dataclass(frozen=True, slots=True)
class ReadOptions:
    """The validated options of a batch read.

    Attributes
    ----------
    where : str or None
        A predicate that the store evaluates.
    columns : tuple of str or None
        None selects all columns, or those of a user-specified schema.
    lease_s : float or None
        How long the snapshot is retained after a task last read from it; None for the life of its frame.
    timeout_s : float or None
        The timeout for each step.
    query : str or None
        A query to read. `table` is then empty.
    rerun : bool
        Whether a view or query runs in each action even if it might return other rows.
    """

    target: ConnectionInfo
    table: str
    where: str | None = None
    columns: tuple[str, ...] | None = None
    lease_s: float | None = None
    timeout_s: float | None = None
    query: str | None = None
    rerun: bool = False


@dataclass(frozen=True, slots=True)
class StreamOptions:
    """The options of a change stream, as for `Table.subscribe` and for reads."""

    target: ConnectionInfo
    table: str
    where: str | None = None
    columns: tuple[str, ...] | None = None
    keep: Keep = "latest"
    retain_s: float = RETAIN_S
    timeout_s: float | None = None
    by_stored_key: bool = False


@dataclass(frozen=True, slots=True)
class WriteOptions:
    """The validated options of a batch or streaming write. Most are documented under `crescando.spark.load`.

    Attributes
    ----------
    columns : tuple of str or None
        None selects the default columns for `write`; see `check_write`.
    checkpoint : str or None
        A stream's checkpoint location, which identifies it across restarts.
    replace_where : str or None
        The predicate of the rows that an overwrite replaces, if not all.
    varying_inputs : str or None
        The encoded `reruns.PlanFacts`; None if the frame's plan is not visible.
    """

    target: ConnectionInfo
    table: str
    write: Write = "insert"
    rule: Rule = "fail"
    columns: tuple[str, ...] | None = None
    job: str | None = None
    lease_s: float = LOAD_LEASE_S
    timeout_s: float | None = None
    checkpoint: str | None = None
    create_table: bool = False
    primary_key: tuple[str, ...] = ()
    partition_key: str | None = None
    partition: Partition | Choice | None = None
    epoch: int | None = None
    add_columns: bool = False
    ignore_nulls: bool = False
    may_differ: MayDiffer | None = None
    replace_where: str | None = None
    varying_inputs: str | None = None


def _seconds(name: str, text: object) -> float:
    try:
        seconds = float(text)  # type: ignore[arg-type]
    except TypeError, ValueError:
        seconds = -1.0
    if not 0 < seconds < float("inf"):
        raise SpecError(f"option {name} must be a positive number of seconds, not {text!r}")
    return seconds


def _count(name: str, given: object) -> int:
    if not re.fullmatch(r"[0-9]{1,19}", str(given).strip()):
        raise SpecError(f"option {name} must be a non-negative integer, not {given!r}")
    return int(str(given))


def _names(name: str, given: object) -> tuple[str, ...]:
    parts = given
    if isinstance(given, str):
        parts = [quoted.replace("``", "`") or plain.strip() for quoted, plain in _NAME.findall(f"{given},")]
    if not isinstance(parts, Iterable):
        raise SpecError(f"option {name} must be a comma-separated list of column names, not {given!r}")
    listed = tuple(str(part) for part in parts)
    if not all(listed):
        raise SpecError(f"option {name} must be a comma-separated list of column names, not {given!r}")
    for each in listed:
        if listed.count(each) > 1:
            raise SpecError(f"option {name} lists column {each!r} twice")
    return listed


def _string(name: str, given: object) -> str:
    if not isinstance(given, (str, os.PathLike)) or not str(given).strip():
        raise SpecError(f"option {name} must be a non-empty string, not {given!r}")
    return str(given).strip()


def _one_of(known: tuple[str, ...]) -> Callable[[str, object], str]:
    def checked(name: str, given: object) -> str:
        text = _string(name, given).lower()
        if text not in known:
            near = nearest_name(text, known)
            hint = f"; did you mean {near!r}?" if near else ""
            raise SpecError(f"option {name} must be one of {', '.join(known)}, not {given!r}{hint}")
        return text

    return checked


def _boolean(name: str, given: object) -> bool:
    return _one_of(("true", "false"))(name, str(given)) == "true"


def _json_object(name: str, given: object) -> dict[str, Any]:
    try:
        found = json.loads(_string(name, given))
    except json.JSONDecodeError:
        found = None
    if not isinstance(found, dict):
        raise SpecError(f"option {name} must be a JSON object, not {given!r}")
    return found


_CONNECTION: dict[str, Callable[[str, object], Any]] = {
    "url": _string,
    "tls": _string,
    "client": _string,
    "timeout_s": _seconds,
}
_COMMON = {**_CONNECTION, "table": _string, "columns": _names, "lease_s": _seconds}
_READ = {**_COMMON, "where": _string, "query": _string, "rerun": _boolean}
_STREAM_ONLY = {
    "changes": _boolean,
    "keep": _one_of(get_args(Keep)),
    "retain_s": _seconds,
    "by_stored_key": _boolean,
}
_BATCH_ONLY = ("lease_s", "query", "rerun")
_STREAM = {name: check for name, check in _READ.items() if name not in _BATCH_ONLY} | _STREAM_ONLY
_WRITE = {
    **_COMMON,
    "write": _one_of(get_args(Write)),
    "rule": _one_of(get_args(Rule)),
    "job": _string,
    "epoch": _count,
    "may_differ": _one_of(get_args(MayDiffer)),
    "replace_where": _string,
    "add_columns": _boolean,
    "ignore_nulls": _boolean,
    "confirm_overwrite": _string,
    "create_table": _boolean,
    "primary_key": _names,
    "partition_key": lambda name, given: "" if given == "" else _string(name, given),
    "partition": lambda name, given: _string(name, given) if isinstance(given, str) else given,
    "partition_options": _json_object,
}


def connection_options(given: Mapping[str, object]) -> tuple[ConnectionInfo, float | None]:
    """Validate options that name no table; return the cluster and the timeout."""
    parsed = _parse(given, _CONNECTION, "a connection", {}, None)
    return _connection_info(parsed), parsed.get("timeout_s")


def read_options(given: Mapping[str, object], *, defaults: Mapping[str, str] | None = None) -> ReadOptions:
    """Validate the options of a batch read; `defaults` and errors are as for `write_options`."""
    parsed = _parse(given, _READ, "a read", _WRITE | _STREAM, defaults)
    return ReadOptions(_connection_info(parsed), **parsed)


def batch_options(given: Mapping[str, object]) -> ReadOptions:
    """Like `read_options`, for the complete options of a data source that Spark has begun to scan."""
    if is_stream(given):
        raise SpecError(
            f"the options changes, keep and retain_s do not apply to a batch read of table "
            f"{given.get('table', 'query')!r}: use spark.readStream, or omit them"
        )
    return read_options(given, defaults={})


def names_source(given: Mapping[str, object]) -> bool:
    """Return whether options say what to read. Those of a catalog table's scan usually do not."""
    return "table" in given or "query" in given


def is_stream(given: Mapping[str, object]) -> bool:
    """Return whether any option applies only to change streams."""
    return any(name.lower() in _STREAM_ONLY for name in given)


def stream_options(
    given: Mapping[str, object], *, defaults: Mapping[str, str] | None = None
) -> StreamOptions:
    """Validate the options of a change stream; `defaults` and errors are as for `write_options`."""
    parsed = _parse(given, _STREAM, "a streaming read", _READ | _WRITE, defaults)
    # Spark asks for the schema without reporting whether the read is a stream.
    if not parsed.pop("changes", False):
        raise SpecError(
            f"a streaming read of table {parsed['table']!r} needs the option changes=true; for a batch "
            "read, omit the options changes, keep and retain_s"
        )
    if not RETAIN_S_MIN <= parsed.get("retain_s", RETAIN_S) <= RETAIN_S_MAX:
        raise SpecError(
            f"option retain_s must be between {RETAIN_S_MIN:.0f} and {RETAIN_S_MAX:.0f} seconds, "
            f"not {parsed['retain_s']:g}"
        )
    return StreamOptions(_connection_info(parsed), **parsed)


def write_options(
    given: Mapping[str, object], *, overwrites: bool = False, defaults: Mapping[str, str] | None = None
) -> WriteOptions:
    """Validate the options of a write. Raise `SpecError` for the first invalid, unknown or missing one.

    `overwrites` is true if Spark's save mode is ``overwrite``. `defaults` supplies ``url`` and ``tls``; if it
    is None, they come from this process's environment.
    """
    parsed = _parse(given, _WRITE, "a write", _READ | _STREAM, defaults)
    confirmed = parsed.pop("confirm_overwrite", None)
    target = _connection_info(parsed)
    write = parsed.setdefault("write", "overwrite" if overwrites else "insert")
    if overwrites and write != "overwrite":
        raise SpecError(f"mode overwrite conflicts with option write={write!r}; use mode append")
    table = parsed["table"]
    is_confirmed = confirmed == table or (confirmed is None and "replace_where" in parsed)
    if write == "overwrite" and not is_confirmed:
        got = "" if confirmed is None else f" (got {confirmed!r})"
        raise SpecError(
            f"overwrite replaces every row of table {table!r}: confirm it with the option "
            f"confirm_overwrite={table!r}{got}"
        )
    if write != "overwrite" and confirmed is not None:
        raise SpecError(f"option confirm_overwrite applies only to an overwrite, not to write={write!r}")
    if write != "insert" and "rule" in parsed:
        raise SpecError(f"option rule applies only to write='insert', not to write={write!r}")
    if write != "upsert" and parsed.get("ignore_nulls"):
        raise SpecError(f"option ignore_nulls applies only to write='upsert', not to write={write!r}")
    if "epoch" in parsed and "job" not in parsed:
        raise SpecError("option epoch requires the option job: set a name that is the same for every epoch")
    if "may_differ" in parsed and "job" not in parsed:
        raise SpecError("option may_differ applies only to a named write: set the option job")
    if "replace_where" in parsed and write != "overwrite":
        raise SpecError(f"option replace_where applies only to an overwrite, not to write={write!r}")
    has_key = "primary_key" in parsed or "partition_key" in parsed
    if has_key and "create_table" not in parsed:
        raise SpecError("options primary_key and partition_key describe a new table: set create_table=true")
    if "partition" in parsed and "create_table" not in parsed:
        raise SpecError("option partition describes a new table: set create_table=true")
    if "partition_options" in parsed:
        if "partition" not in parsed:
            raise SpecError("option partition_options needs the option partition")
        parsed["partition"] = plugin(parsed["partition"], **parsed.pop("partition_options"))
    if parsed.get("create_table"):
        if not has_key:
            raise SpecError("option create_table needs the option primary_key or partition_key")
        if write in ("update", "delete"):
            raise SpecError(f"option create_table does not apply to write {write!r}, which adds no rows")
    checkpoint = next((str(value) for name, value in given.items() if name.lower() == _CHECKPOINT), None)
    varying = str(given[_VARYING_INPUTS]) if _VARYING_INPUTS in given else None
    return WriteOptions(target, **parsed, checkpoint=checkpoint, varying_inputs=varying)


def _parse(
    given: Mapping[str, object],
    known: Mapping[str, Callable[[str, object], Any]],
    what: str,
    others: Mapping[str, object],
    defaults: Mapping[str, str] | None,
) -> dict[str, Any]:
    parsed: dict[str, Any] = dict(local_defaults() if defaults is None else defaults)
    for name, value in given.items():
        lower = name.lower()
        if lower in _SPARK_OPTIONS or value is None:
            continue
        if lower == "path":
            raise SpecError(
                f"paths are not supported: set the option table={value!r} and call load() or save() "
                "without a path"
            )
        reader = known.get(lower)
        if reader is None:
            if lower in others:
                raise SpecError(f"option {name!r} does not apply to {what}")
            near = nearest_name(lower, tuple(known))
            hint = f"; did you mean {near!r}?" if near else f"; valid options are {', '.join(sorted(known))}"
            raise SpecError(f"unknown option {name!r}{hint}")
        parsed[lower] = reader(lower, value)
    if _is_directory(parsed.get("url")):
        parsed["url"] = parsed["tls"] = os.path.abspath(os.path.expanduser(parsed["url"]))
    if "query" in parsed and parsed.setdefault("table", ""):
        raise SpecError("the options table and query exclude each other: set only one")
    for name in ("url", "tls", "table"):
        if name in known and name not in parsed:
            instead = f", or the driver's {ENVIRONMENT[name]}" if name in ENVIRONMENT else ""
            raise SpecError(f"{what} needs the option {name}{instead}")
    return parsed


def _is_directory(url: str | None) -> bool:
    """Return whether the option names a served data directory, which supplies the certificate too."""
    return url is not None and "://" not in url and os.path.isdir(os.path.expanduser(url))


def _connection_info(parsed: dict[str, Any]) -> ConnectionInfo:
    tls = parsed.pop("tls")
    # Make the path absolute, since workers have their own working directories.
    return ConnectionInfo(
        parsed.pop("url"), os.path.abspath(tls), parsed.pop("client", CLIENT), shipped_name(tls)
    )
