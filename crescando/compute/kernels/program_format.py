"""The formats of `programs`, whose kernel runs the scans of prepared programs (`scan.programs`).

A program is data, so a new shape needs no machine code. The kernel owns the loop: it selects zones, tests
their stored columns, and runs the instructions on each *tile* of the rows that pass. It returns when its
budget is spent or an instruction needs Python, and can resume anywhere, because its state is in a *frame*.

A *register* has an int64 for each row that is left of the tile, and register `PLACES` starts with their
places. Arithmetic wraps around. A truth value is a *mask*, with all bits set or none; a team has a bit for
each member. A *slot* is an index into the arguments of an execution.
"""

ROW_BITS = 20
"""A row's *place* is ``segment << ROW_BITS | row``."""

ZONE_ROWS = 1 << 12

SEGMENT_ZONES = (1 << ROW_BITS) // ZONE_ROWS

PADDING = 72
"""Room after each register for loops that overshoot. It also puts registers into different cache sets."""

# A table's *layout*: two words, and then the descriptor (`kernels.rows`) of each segment. There, `CAPACITY`
# is the number of rows, and `STATE` is the number of exceptions.
N_SEGMENTS, SEGMENT_WORDS, LAYOUT_WORDS = range(3)

# A *test* of the source: a column's index and a closed interval. `ZONES` is 0, or the address of
# `ENDS_WORDS` words for each segment.
# `MEMBERS` is 0, or the address of a bitmap of the wanted keys from `LOW` on, with a spare bit at the end.
# The instructions must reject the other keys too, so the kernel uses it only while its counts show a gain.
# A row need pass only one of the tests that have `IS_ALTERNATIVE` set. Instructions must repeat those too.
COLUMN, LOW, HIGH, ZONES, MEMBERS, N_TESTED, N_PASSED, IS_ALTERNATIVE, TEST_WORDS = range(9)

# The address of a segment's `storage.zones` ends, their number of zones, their depth, and bounds on them all.
ENDS, N_ZONES, ENDS_DEPTH, LEAST_END, GREATEST_END, ENDS_WORDS = range(6)

NO_COLUMN = -1
"""The `COLUMN` of a test that an execution does not use. Any other test rejects NULL."""

# An instruction, which its input registers follow.
OPERATION, LENGTH, TARGET, X, Y, Z, INPUTS = range(7)

PLACES = 0

# In the following, a, b and c are the inputs.
LOAD = 0
"""Column y of the layout in slot x, at places a. Floats are the bits of a float64.

If z is set, the places are those of the source.
"""
VALID = 1
"""The mask of the places at which that column is not NULL."""
ELEMENT = 2
"""Element ``a * y + z`` of an array. The slots from x on have its address, the greatest a and its width."""
LOOKUP = 3
"""Entry a of the memo at the address in slot x, of width y; see `UNFILLED`. z selects what it returns."""
ARGUMENT = 4
"""Slot x."""
LINEAR = 5
"""``a * x + b * y + z``, with up to two inputs."""
MULTIPLY, AND, OR = 6, 7, 8
DIVIDE = 9
"""``(a + x) // y``, unsigned."""
WITHIN = 10
"""The mask of the rows on which a lies in the closed interval in the slots from x on."""
MEMBER = 11
"""The mask of the rows on which a occurs in a sorted array, whose address and length are in the slots."""
CHOOSE = 12
"""The bits of b where a has them set, and those of c elsewhere."""
FLOAT_KEY = 13
"""The order key of the float whose bits are a."""
GUARD = 14
"""a. It suspends the scan unless a lies between x and y wherever the optional mask b is set.

Without a mask, its target may be a.
"""
PROBE = 15
"""The live place of key a in an index, or -1. The further inputs are the values of the key's columns.

Slot x has the address of a description (`program_probes`), the next its number of runs, and y the layout.
"""
FIND = 16
"""The number of the group with the inputs as its keys, or -1, in the frame at the address in slot x."""
TAKE = 17
"""Register a at the positions b, which are the result of a `KEEP` or `EXPAND`.

If x is set, the positions ascend strictly, and its target may be a. It is then free if no row was dropped.
"""
STEPS = 18
"""A step function of a. Slot x has the address of its values, and the next that of the first key of each step
but the first; the fourth has their number. If the second is 0, there is a value for each key from the third
slot to the fourth instead, and the outer two extend to all other keys.
"""

# The following have effects.
KEEP = 19
"""Keeps the rows on which a lies in the closed interval in the slots from x on, or if y is set, the others.

The result has the former position of each.
"""
EXPAND = 20
"""Repeats each row for the numbers from a up to b, which it writes to its fourth input; like `KEEP`.

If y is set, the numbers are those of the bits of a instead.
"""
NUMBER = 21
"""The number of the group with the inputs as its keys. It adds new groups, and counts the rows."""
ADD, LEAST = 22, 23
"""Merge b into word x of group a."""
ADD_FLOAT = 24
"""Adds the digits of float b to the words from x on; suspends the scan if they lie outside `FLOAT_LIMBS`."""
LIST = 25
"""Appends group a and value b to region x, where the optional mask c is set.

If slot y is positive, all values are below it, and they may set bits in region ``x + 1`` instead.
"""
BEST = 26
"""The mask of the rows whose key a can be among the least, of which slot x has the number.

With the optional input b, each group has its own least keys. Region `HEAP` has a heap of them for each group,
whose first word is the greatest. It keeps all rows if the number exceeds `HEAP_ROWS_MAX`.
If y is `LOW` or `HIGH`, it tightens that bound of the last test, whose column is the key or its complement.
"""
COLLECT = 27
"""Appends the inputs as a row to region `ROWS`. If y is set, the scan ends once it has the rows in slot x."""
CALL = 28
"""Suspends the scan, so that Python can read and write the inputs."""
SEARCH = 29
"""Like `EXPAND`, but the instructions up to the next `MATCH` are run on the pairs until none is left.

The scan then continues x words further on, with the original rows. The fifth input is the mask of those with
a match. If y is set, such a row gets no further pairs.
"""
MATCH = 30
"""Adds the bits c to the mask b of a `SEARCH` at the positions a, and drops all rows."""

UNFILLED, NULL_ENTRY, ENTRY_OFFSET = range(3)
"""A memo's entry is one of the first two, or its value. One that is not negative has the offset added."""

NOT_NULL_VALUE, ANY_VALUE, VALIDITY = range(3)
"""What a `LOOKUP` returns. It suspends the scan at an unfilled entry, and the first also at NULL."""

FLOAT_LIMBS = range(31, 39)
"""The limbs of `expressions.aggregate` that hold the floats from 2**-83 to 2**108."""

KEYS_MAX = 64
DEPTH_MAX = 34
"""The nested loops of a scan: one for each joined relation, a search, and the members of a team."""

HEAP_ROWS_MAX = 1 << 16

# The frame. The words from `CODE` to `SCRATCH` are offsets, which `start` turns into addresses.
CODE, ARGUMENTS, INITIAL_GROUP, REGISTERS, PENDING, SCRATCH = range(6)
STATUS, PC, N_ROWS, WORK, WORK_MAX, IS_CANCELLED = range(6, 12)
CODE_WORDS, N_ARGUMENTS, N_TESTS, TILE_ROWS, FLUSH_ROWS, IS_BACKWARD, TABLE_ID = range(12, 19)
SEGMENT, ZONE, N_PENDING, N_TAKEN, DEPTH, IS_REPEATED = range(19, 25)
N_KEYS, GROUP_WORDS, N_GROUPS, N_NUMBERED, IS_UNIFORM, MAP_SIZE, IS_HASHED = range(25, 32)
N_REGIONS, WANTED_REGION, WANTED_WORDS, N_VISITED = range(32, 36)

# A forward scan ends before the zone `END`, given as ``segment << ROW_BITS | zone``. `CHOSEN` is 0, or the
# address of a bitmap of the only zones to visit, in which each segment has `SEGMENT_ZONES` bits.
END, CHOSEN, KEYS = range(36, 39)

# For each key: the least and the greatest so far, and the interval that a map without hashing covers.
LEAST_KEY, GREATEST_KEY, BOX_LOW, BOX_SIZE, KEY_WORDS = range(5)

# For each `EXPAND` or `SEARCH` in progress. For the latter, the third word limits the next pairs of each row.
STACK = KEYS + KEYS_MAX * KEY_WORDS
SAVED_PC, SAVED_ROWS, NEXT_ROW, STACK_WORDS = range(4)

# For each *region*, an array that Python enlarges on request. `EXTENT` is the number of groups of a bitmap.
REGIONS = STACK + DEPTH_MAX * STACK_WORDS
ADDRESS, ROOM, USED, EXTENT, REGION_WORDS = range(5)
GROUPS, MAP, ROWS, HEAP, LISTS = range(5)
"""A group is a row of its keys, its number of rows, and its totals. `LISTS` is the first region of `LIST`."""

# The first arguments: the source's layout, or else 0 and its number of rows; the size that the map of the
# groups may have without hashing; and the number of rows at which a tile is run early. The tests come last.
SOURCE_SLOT, HELD_ROWS_SLOT, MAP_SIZE_SLOT, FLUSH_SLOT, FIXED_SLOTS = range(5)

READY, DONE, SUSPENDED, FULL = range(4)
"""The values of `STATUS`. The last asks for `WANTED_WORDS` in `WANTED_REGION`."""

BETWEEN_TILES = -1
"""The value of `PC` while no tile is in progress."""

SCRATCH_WORDS = 3 * ZONE_ROWS // 64 + 2 * KEYS_MAX + PADDING
