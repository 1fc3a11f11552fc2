"""The data formats of `rows_compiled`, whose kernels find, read, write and hash whole rows.

Their specification is `storage.row_access` and `expressions.row_hash.hash_row`, which work on the
storage objects themselves. Values enter and leave a kernel as MessagePack, so that msgspec converts any
number of them in one call.

A kernel reaches a segment or dictionary through its *descriptor*: an int64 array of the addresses and
encodings of its arrays, with the fields below. An address of 0 means that there is no such array.
"""

# A segment. `KEYED_ROWS` is the row count up to which the locator's fields are valid, or -1.
N_COLUMNS, CAPACITY, ALIVE, KEYED_ROWS = range(4)
N_BUILT, BUCKET_SHIFT, RUN_SHIFT, STARTS, FINGERPRINTS, RUNS, SLOTS, SLOT_MASK, COLUMNS = range(4, 13)

# Each of its columns, by ascending id. `SPARE_BITS` is 64 minus the bits of the decoded type.
VALID, ENCODING, DATA, WIDTH, BASE, SCALE, SPARE_BITS, COLUMN_WORDS = range(8)
# Sequential codes use the last four fields differently, and add one. `STATE` is the address of two words:
# the highest code and the number of exceptions.
BASES, STATE, EXCEPTION_ROWS, EXCEPTION_CODES, EXCEPTIONS_MAX = range(WIDTH, COLUMN_WORDS + 1)
COLUMN_WORDS += 1

SIGNED, UNSIGNED, FLOATING, DIVIDED, SEQUENTIAL = range(5)
"""The values of `ENCODING`. A plain integer array is `SIGNED` with base 0 and scale 1."""

# A dictionary. A kernel may add strings within the last three limits, and then updates the first two fields.
N_STRINGS, LONGEST, IS_BINARY, HEAP, OFFSETS, OFFSET_WIDTH, TABLE, TABLE_SIZE, CODE_BITS = range(9)
STRINGS_MAX, HEAP_MAX, STRING_MAX = range(9, 12)

INTEGER, FLOAT, BOOLEAN = -1, -2, -3
"""The *form* of a column's values. That of a string column is the index of its dictionary in the call."""

STALE, TOO_MUCH = -1, -2
"""Why a kernel did nothing: a descriptor is missing or outgrown, or the work exceeds a limit."""

ROW_BITS = 32
"""A row's *place* is ``segment << ROW_BITS | row``, where `segment` indexes the segments of the call."""
