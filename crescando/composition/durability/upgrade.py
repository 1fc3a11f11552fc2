"""Convert the records and definitions of disk formats 1 to 9 to their current form.

They are converted in memory as they are read, so this also serves read-only stores, backups and the log of a
crashed store. A reader imports this module only when it meets an old structure. It recognizes one by its
content, because a generation of the current format can link the files of an older one.
"""

import re
from collections.abc import Iterator

from msgspec.structs import replace

from crescando.catalog.constraints import columns_in
from crescando.catalog.sequences import SERIALS
from crescando.composition.durability import format as stored
from crescando.composition.durability.disk import ReadableDisk
from crescando.composition.durability.logged_columns import column_of
from crescando.composition.durability.parquet import read_chunks
from crescando.composition.durability.progress import Progress
from crescando.compute.statement.functions import EAGER_COALESCE
from crescando.compute.statement.shape import Apply, Column, Term
from crescando.engine.base import TransferChunk
from crescando.schema import DataType

_LENGTH = re.compile(r'\(?length\("(?:[^"]|"")+"\) <= ([1-9][0-9]{0,8})\)?', re.IGNORECASE)


def table(old: stored.Table) -> stored.Table:
    """Move the lengths and sequences of format 3 into their own fields."""
    columns = {each.name: _with_sequence(each) for each in old.columns}
    constraints = []
    for each in old.constraints:
        name, length = _limit_of(each)
        if length and columns[name].type == DataType.STRING.value:
            columns[name] = replace(columns[name], max_length=min(length, columns[name].max_length or length))
        else:
            constraints.append(each)
    return replace(old, columns=tuple(columns.values()), constraints=tuple(constraints))


def _with_sequence(field: stored.Field) -> stored.Field:
    if not field.declared.startswith(stored.SEQUENCE_PREFIX):
        return field
    declared = SERIALS.get(DataType(field.type), "") if field.identity else ""
    return replace(field, declared=declared, sequence=field.declared.removeprefix(stored.SEQUENCE_PREFIX))


def _limit_of(constraint: stored.Constraint) -> tuple[str, int]:
    """Return the column and the length for which a constraint stands, or a length of 0."""
    if (
        isinstance(constraint, stored.Check)
        and constraint.name.startswith(stored.LENGTH_PREFIX)
        and constraint.is_enforced
        and constraint.is_valid
        and (found := _LENGTH.fullmatch(constraint.expression))
    ):
        return columns_in(constraint.expression)[0], int(found[1])
    return "", 0


def plugin(old: stored.Plugin) -> stored.Plugin:
    """Remove the primes that each redefinition of a class used to add to its name."""
    return replace(old, name=old.name.rstrip("'"))


def change(old: stored.Change, previous: stored.State) -> stored.Change:
    """Add the `delta` to a change from before format 9, which has all counters and names the kept tables."""
    unchanged, n_counters = set(old.unchanged), len(old.state.counters)
    dropped = tuple(each.id for each in previous.tables if each.id not in unchanged)
    return replace(old, unchanged=(), delta=stored.Delta(dropped, n_counters, tuple(range(n_counters))))


def coalesce(arguments: tuple[Term, ...], kind: DataType) -> Term:
    """Return the COALESCE of a write from before format 8, which rejected a row if any argument failed.

    It has an operator of its own, because a rewrite with CASE could exceed the limits of an expression.
    """
    return Apply(EAGER_COALESCE, arguments, kind)


def staged_rows(old: stored.Chunk) -> tuple[Column, ...]:
    """Return the rows of a load chunk from before format 8, which has plain columns."""
    return tuple(map(column_of, old.rows))


def checkpoint_rows(
    source: ReadableDisk, folder: str, manifest: stored.Manifest, progress: Progress
) -> Iterator[TransferChunk]:
    """Yield the rows of a checkpoint from before format 8, which has Parquet files."""
    n_done, n_rows = 0, sum(file.rows for file in manifest.files)
    for chunk in read_chunks(source, folder, manifest):
        n_done += chunk.n_rows
        progress.update(f"converted {n_done:,} of {n_rows:,} rows from an earlier format")
        yield chunk
