"""The data formats of `lookups_compiled`, whose kernel finds the rows that pass some tests of their columns.

Its specification is `storage.row_search`. It extends the formats of `rows`, and reaches the index of a
segment (`storage.indexes`) through a descriptor too.
"""

# An index has the number of rows that it covers, and then the words of its two runs.
N_COVERED, RUNS = range(2)
N_RUNS = 2

# A run has `N_KEYED` entries in the order of their keys, and then those of NULL up to `N_ENTRIES`. Its fences
# are the keys of the entries whose numbers are multiples of ``1 << FENCE_SHIFT``.
ENTRIES, N_KEYED, N_ENTRIES, FENCES, FENCE_SHIFT, RUN_WORDS = range(6)

ENTRY_ROW_BITS = 20
"""An entry has 32 bits: a fingerprint of the key, followed by the row."""

FINGERPRINT_FACTOR, FINGERPRINT_SHIFT = 0x2545_F491_4F6C_DD1D, 32 + ENTRY_ROW_BITS
"""A fingerprint is the key times the first, shifted right by the second as an unsigned word."""

FINGERPRINTED_SPAN = 2396
"""Keys that differ by no more than this have different fingerprints."""

RANK_BITS = 32
"""A word of a run's *ranks* stands for so many consecutive values, from the least key on. Its low bits tell
which are keys, and its high bits count the keys before those. A join thus finds an entry without a search."""

POINTS, RANGE, COMPUTED, NULLS, ANY = range(5)
"""The kinds of tests. The first three have a list of keys, the ends of an interval, and the keys of a
function's results, which only an index knows. The others accept the rows with NULL, and all rows."""

DESCENDING, NULLS_FIRST = 1, 2
"""The flags of a sort key."""

SORTS_MAX = 2

UNINDEXED, BEHIND = -3, -4
"""Further reasons why the kernel did nothing: a segment needs an index, or its index must catch up."""

CANDIDATE_NS = 10
"""The approximate time to test one row on its own."""
