"""The fixed division of members into groups, typically one group per site."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

from crescando.errors import SpecError


class Topology:
    """Disjoint, non-empty groups of named members.

    Attributes
    ----------
    groups : dict
        The members of each group. Groups are sorted by name; a group's first member is its first leader.
    members : tuple of str
        All members, in that order.
    group_of : dict
        The group of each member.
    """

    def __init__(self, groups: Mapping[str, Sequence[str]]) -> None:
        if not isinstance(groups, Mapping) or not groups:
            raise SpecError("groups must be a non-empty mapping such as {'eu': ['a', 'b']}")
        for name, members in groups.items():
            is_list = isinstance(members, Collection) and not isinstance(members, str) and len(members) > 0
            if not (is_list and all(isinstance(each, str) and each for each in (name, *members))):
                raise SpecError(f"group {name!r} must have a name and a list of one or more member names")
        self.groups = {name: tuple(groups[name]) for name in sorted(groups)}
        self.members = tuple(member for members in self.groups.values() for member in members)
        self.group_of = {member: name for name, members in self.groups.items() for member in members}
        for member, n in Counter(self.members).items():
            if n > 1:
                raise SpecError(f"member {member!r} is listed {n} times; put it in exactly one group")

    def members_of(self, groups: Iterable[str]) -> list[str]:
        """Return the members of some groups."""
        return [member for name in groups for member in self.groups[name]]

    def has_majority(self, group: str, members: Collection[str]) -> bool:
        """Return whether `members` include a majority of a group."""
        own = self.groups[group]
        return 2 * sum(each in members for each in own) > len(own)

    def destinations(self, to: str | Iterable[str] | None) -> tuple[str, ...]:
        """Return sorted group names; None means all groups."""
        names = list(self.groups if to is None else [to] if isinstance(to, str) else to)
        for name in names:
            if name not in self.groups:
                raise SpecError(f"there is no group {name!r}; use one of {', '.join(self.groups)}")
        if not names:
            raise SpecError("a message needs at least one destination group; omit to= to address all")
        return tuple(sorted(set(names)))

    def __repr__(self) -> str:
        return f"Topology({self.groups!r})"
