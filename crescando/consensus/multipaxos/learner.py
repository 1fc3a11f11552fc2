"""The Paxos learner: collects decided values and outputs them in order.

Invariants:

- Only decided values are recorded, and they are output without gaps (INV-3).
- Values above `trimmed` are retained for members that need to catch up; one further behind needs a snapshot.
"""

from collections.abc import Collection

import msgspec

from crescando.consensus.membership import Change


class Learner[V](msgspec.Struct):
    """Decided values by instance; those up to `learned` have been output.

    Sizes are computed lazily, because only a leader needs them.
    """

    decided: dict[int, V | Change | None] = msgspec.field(default_factory=dict)
    learned: int = 0
    trimmed: int = 0
    _sizes: dict[int, int] = msgspec.field(default_factory=dict)
    _sized_upto: int = 0
    _n_bytes: int = 0  # The sum of `_sizes`, which covers the retained values up to `_sized_upto`.

    def decide(self, instance: int, value: V | Change | None) -> None:
        if instance > self.learned:
            self.decided.setdefault(instance, value)

    def advance(self) -> list[tuple[int, V | Change | None]]:
        """Return the decided instances that directly follow `learned`, and move it past them."""
        out: list[tuple[int, V | Change | None]] = []
        following = self.learned + 1
        while following in self.decided:
            out.append((following, self.decided[following]))
            self.learned = following
            following += 1
        return out

    def values_from(self, first: int, limit: int, n_bytes: int) -> tuple[V | Change | None, ...]:
        """Return up to `limit` consecutive learned values, stopping once their size reaches `n_bytes`."""
        values: list[V | Change | None] = []
        size = 0
        for instance in range(first, min(self.learned, first + limit - 1) + 1):
            if values and size >= n_bytes:
                break
            values.append(self.decided[instance])
            size += size_of(self.decided[instance])
        return tuple(values)

    def trim(self, instance: int) -> None:
        """Discard the learned values up to and including `instance`."""
        instance = min(instance, self.learned)
        self._forget(range(self.trimmed + 1, instance + 1))
        self.trimmed = max(self.trimmed, instance)

    def lag_floor(self, instances: int, n_bytes: int) -> int:
        """Return how far to trim so that at most `instances` values and `n_bytes` are retained."""
        for instance in range(max(self.trimmed, self._sized_upto) + 1, self.learned + 1):
            size = self._sizes[instance] = size_of(self.decided[instance])
            self._n_bytes += size
        self._sized_upto = self.learned
        floor = max(self.trimmed, self.learned - instances)
        kept = self._n_bytes - sum(self._sizes[i] for i in range(self.trimmed + 1, floor + 1))
        while kept > n_bytes and floor < self.learned:
            floor += 1
            kept -= self._sizes[floor]
        return floor

    def _forget(self, instances: Collection[int]) -> None:
        decided, sizes = self.decided, self._sizes
        for instance in instances:
            del decided[instance]
        if sizes:
            self._n_bytes -= sum([sizes.pop(instance) for instance in instances if instance in sizes])

    def jump(self, instance: int) -> None:
        """Skip to `instance`, after installing a snapshot of it."""
        self._forget([known for known in self.decided if known <= instance])
        self.learned = instance
        self.trimmed = max(self.trimmed, instance)


def size_of(value: object) -> int:
    """Return a value's ``n_bytes`` attribute, or 0 if it has none."""
    size: int = getattr(value, "n_bytes", 0)
    return size
