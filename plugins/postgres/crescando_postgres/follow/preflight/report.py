"""The result of a check. It prints as an SQL script, whose comments are the findings."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from math import ceil

from crescando_postgres.follow.status import Omission

_LARGEST_SHOWN = 10

_STORED_SHARE = 0.4
"""By default, a store is full at this share of the process's memory limit."""

_PROGRAM_BYTES = 10**9


@dataclass(frozen=True, slots=True)
class Report:
    """What following a source would need and give.

    Attributes
    ----------
    publication : str
        The name of the checked or proposed publication.
    is_proposed : bool
        Whether that has yet to be created.
    prerequisites : tuple of str
        The cause and the fix of each one that is not met.
    identity_problems : mapping of str to str
        By table, why the source refuses its updates and deletes once it is published, and the fix.
    omissions : tuple of Omission
        What would not arrive, or would arrive in part.
    table_bytes : mapping of str to int or None
        The estimated memory of each table, or None if it is locked or unreadable.
    statements : tuple of str
        The SQL that creates the publication safely, or repairs it, and grants what its user lacks.
    notes : tuple of str
        Further advice.
    """

    publication: str
    is_proposed: bool
    prerequisites: tuple[str, ...]
    identity_problems: Mapping[str, str]
    omissions: tuple[Omission, ...]
    table_bytes: Mapping[str, int | None]
    statements: tuple[str, ...]
    notes: tuple[str, ...]

    @property
    def has_passed(self) -> bool:
        """Whether the prerequisites are met, and an existing publication makes no write fail."""
        return not self.prerequisites and (self.is_proposed or not self.identity_problems)

    def __str__(self) -> str:
        effect = "would fail once they are published" if self.is_proposed else "fail while they are published"
        identities = [f"{name}: {problem}" for name, problem in self.identity_problems.items()]
        findings = [
            *_section("Unmet prerequisites", self.prerequisites),
            *_section(f"Tables without a usable replica identity (UPDATE and DELETE {effect})", identities),
            *_section("What would not arrive", (f"{x.kind} {x.name}: {x.reason}" for x in self.omissions)),
            *self._memory(),
            *_section("Notes", self.notes),
        ]
        if self.statements:
            findings.append("Review this SQL, and run it on the source as the owner of the tables.")
            findings.append(f"Then follow with --publication {self.publication}")
        return "\n".join([*map(_comment, findings), *self.statements]).rstrip()

    def _memory(self) -> Iterator[str]:
        sizes = {name: n_bytes for name, n_bytes in self.table_bytes.items() if n_bytes is not None}
        total = sum(sizes.values())
        yield f"Estimated memory of the rows: {_amount(total)} (tables: {len(sizes):,})"
        for name in sorted(sizes, key=sizes.__getitem__, reverse=True)[:_LARGEST_SHOWN]:
            yield f"  {name}: {_amount(sizes[name])}"
        for name in sorted(self.table_bytes.keys() - sizes.keys()):
            yield f"  {name}: not included, because it is locked or cannot be sampled"
        peak = total + max(sizes.values(), default=0)
        limit_gb = ceil((peak / _STORED_SHARE + _PROGRAM_BYTES) / 10**9)
        yield f"  With a second copy of the largest table and queries, allow CRESCANDO_MEMORY={limit_gb}GB."
        yield ""


def _section(title: str, items: Iterable[str]) -> list[str]:
    lines = [f"  {each}" for each in items]
    return [f"{title}: {len(lines) or 'none'}", *lines, ""]


def _comment(line: str) -> str:
    """A line break in a name would end the comment, and the rest of the name would run as SQL."""
    return line and "-- " + "".join(each if each.isprintable() else ascii(each)[1:-1] for each in line)


def _amount(n_bytes: int) -> str:
    for unit, size in (("GB", 1e9), ("MB", 1e6)):
        if n_bytes >= size:
            return f"{n_bytes / size:,.1f} {unit}"
    return f"{ceil(n_bytes / 1e3)} kB"
