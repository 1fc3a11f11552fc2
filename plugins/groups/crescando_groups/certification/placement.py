"""The fixed assignment of items to groups, and the roles that follow from it in a transaction."""

from collections.abc import Iterable, Mapping

from crescando.errors import SpecError
from crescando_groups.certification.payloads import Commit, decode_request
from crescando_groups.contract import Message
from crescando_groups.topology import Topology

Prefixes = Mapping[str, str | Iterable[str]]


class Placement:
    """Maps an item to the groups of its longest matching prefix, or to all groups if none matches."""

    def __init__(self, topology: Topology, prefixes: Prefixes | None) -> None:
        prefixes = {} if prefixes is None else prefixes
        if not isinstance(prefixes, Mapping) or not all(
            isinstance(prefix, str) and isinstance(groups, Iterable) and groups
            for prefix, groups in prefixes.items()
        ):
            raise SpecError("placement must map item prefixes to one or more groups, as in {'eu/': ['eu']}")
        self.topology = topology
        rules = {"": tuple(topology.groups), **prefixes}
        self._rules = [
            (prefix, frozenset(topology.destinations(rules[prefix])))
            for prefix in sorted(rules, key=len, reverse=True)
        ]

    @property
    def is_full(self) -> bool:
        """Whether every group holds every item."""
        return all(len(groups) == len(self.topology.groups) for _, groups in self._rules)

    def holders(self, item: str) -> frozenset[str]:
        """Return the groups that hold an item."""
        return next(groups for prefix, groups in self._rules if item.startswith(prefix))


class Submission:
    """A submitted transaction.

    Attributes
    ----------
    deciders : frozenset of str
        The groups that need the outcome: those that hold a written item, and the origin's.
    """

    def __init__(self, message: Message, placement: Placement) -> None:
        commit = decode_request(message.payload)
        assert isinstance(commit, Commit)
        self.message, self.token = message, commit.token
        self.reads, self.writes = commit.reads, commit.writes
        origin = placement.topology.group_of[message.sender]
        self.deciders = frozenset({origin}).union(*map(placement.holders, self.writes))
        self._read_holders = set(map(placement.holders, self.reads))

    @property
    def groups(self) -> tuple[str, ...]:
        """The groups that vote or decide."""
        return tuple(sorted(self.deciders.union(*self._read_holders)))

    def voters(self, decider: str) -> set[str]:
        """Return the groups that hold a read item which a decider cannot check itself."""
        return {group for holders in self._read_holders if decider not in holders for group in holders}

    def tally(self, votes: Mapping[str, bool]) -> bool | None:
        """Return whether the reads are current, or None until the votes cover them (SC09 eq. 6.2).

        One negative vote suffices, because all holders of an item certify against the same version.
        """
        if not all(votes.values()):
            return False
        return None if any(holders.isdisjoint(votes) for holders in self._read_holders) else True
