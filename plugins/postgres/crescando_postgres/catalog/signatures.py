"""The signatures of the functions and operators that the binder implements by rules instead of overloads.

A line has names, a colon, and signatures. A capital letter stands for each type of a family in turn, ``...``
marks a variadic argument, and ``?`` an optional one. A test binds each signature.
"""

import re
from collections.abc import Iterator
from itertools import product

_INTEGERS, _TIMES = "int2 int4 int8", "date timestamp timestamptz"
_ORDERED = f"{_INTEGERS} numeric float4 float8 oid text bpchar {_TIMES} time interval inet anyenum anyarray"
_FAMILIES = {
    **dict.fromkeys("IK", _INTEGERS),
    **dict.fromkeys("FG", "float4 float8"),
    **dict.fromkeys("DE", _TIMES),
    "C": f"{_ORDERED} bool bytea char name uuid jsonb record",
    "J": "json jsonb",
    "N": f"{_INTEGERS} numeric float4 float8",
    "O": _ORDERED,
    "R": "numeric float8",
    "T": "timestamp timestamptz",
    "X": f"{_INTEGERS} numeric",
}

_SIGNATURES = """
    = <> < <= > >=: C C -> bool, I K -> bool, F G -> bool, D E -> bool
    + - * /: N N -> N, I int8 -> int8, int8 I -> int8, int2 int4 -> int4, int4 int2 -> int4
    + - * /: F float8 -> float8, float8 F -> float8
    + -: N -> N, date int4 -> date, date interval -> timestamp, T interval -> T, time interval -> time
    +: int4 date -> date, interval T -> T, date time -> timestamp
    -: date date -> int4, T T -> interval
    % mod: X X -> X
    & |: I I -> I
    ~: I -> I
    @ abs: N -> N
    ||: text text -> text, bytea bytea -> bytea
    ~ ~* !~ !~* ~~ ~~* !~~ !~~* ^@: text text -> bool
    @> <@ &&: anyarray anyarray -> bool
    ceil ceiling floor round trunc sign: R -> R
    round trunc: numeric int4 -> numeric
    pi random: -> float8
    random: int4 int4 -> int4, int8 int8 -> int8, numeric numeric -> numeric
    random_normal: -> float8, float8 float8? -> float8
    gen_random_uuid uuid_generate_v4 uuidv4: -> uuid
    uuidv7: interval? -> uuid
    pg_input_is_valid: text text -> bool
    casefold: text -> text
    nextval currval: regclass -> int8
    setval: regclass int8 bool? -> int8
    lastval: -> int8
    num_nulls num_nonnulls: ...any -> int4
    pg_typeof: any -> regtype
    concat: ...any -> text
    concat_ws format: text ...any -> text
    quote_literal quote_nullable: anyelement -> text
    now transaction_timestamp statement_timestamp: -> timestamptz
    timezone: text timestamp -> timestamptz, text timestamptz -> timestamp
    timezone: timestamp -> timestamptz, timestamptz -> timestamp
    date_add date_subtract: timestamptz interval text? -> timestamptz
    date: T -> date
    timestamptz: date -> timestamptz, timestamp -> timestamptz
    isfinite: D -> bool, interval -> bool
    age: T -> interval
    date_trunc: text T -> T
    extract: text D -> numeric, text time -> numeric, text interval -> numeric
    date_part: text D -> float8, text time -> float8, text interval -> float8
    make_timestamptz: int4 int4 int4 int4 int4 float8 text? -> timestamptz
    enum_first enum_last: anyenum -> anyenum
    enum_range: anyenum anyenum? -> anyarray
    cardinality array_ndims: anyarray -> int4
    array_length array_lower array_upper generate_subscripts: anyarray int4 -> int4
    array_dims: anyarray -> text
    array_to_string: anyarray text text? -> text
    trim_array array_sample: anyarray int4 -> anyarray
    array_reverse array_shuffle array_sort: anyarray -> anyarray
    array_sort: anyarray bool bool? -> anyarray
    array_fill: anyelement _int4 -> anyarray
    || array_cat: anycompatiblearray anycompatiblearray -> anycompatiblearray
    || array_append array_remove: anycompatiblearray anycompatible -> anycompatiblearray
    || array_prepend: anycompatible anycompatiblearray -> anycompatiblearray
    array_replace: anycompatiblearray anycompatible anycompatible -> anycompatiblearray
    array_position: anycompatiblearray anycompatible int4? -> int4
    array_positions: anycompatiblearray anycompatible -> _int4
    unnest: anyarray -> anyelement
    generate_series: int4 int4 int4? -> int4, int8 int8 int8? -> int8, numeric numeric numeric? -> numeric
    generate_series: T T interval -> T, timestamptz timestamptz interval text -> timestamptz
    string_to_table regexp_split_to_table: text text text? -> text
    regexp_matches: text text text? -> _text
    J_extract_path: J ..._text -> J
    J_extract_path_text: J ..._text -> text
    J_each J_each_text J_to_record J_to_recordset: J -> record
    J_array_elements: J -> J
    J_array_elements_text J_object_keys: J -> text
    J_build_array J_build_object: ...any -> J
    to_J J_agg J_agg_strict: anyelement -> J
    J_object_agg J_object_agg_strict J_object_agg_unique J_object_agg_unique_strict: any any -> J
    json: text -> json
    json_scalar: anyelement -> json
    json_serialize: json -> text
    array_to_json: anyarray -> json
    row_to_json: record -> json
    count: any? -> int8
    min max: O -> O, bytea -> bytea
    sum: int2 -> int8, int4 -> int8, int8 -> numeric, numeric -> numeric, F -> F
    sum avg: interval -> interval
    avg stddev stddev_pop stddev_samp variance var_pop var_samp: X -> numeric, F -> float8
    bit_and bit_or bit_xor: I -> I
    array_agg: anynonarray -> anyarray
    percentile_cont: float8 float8 -> float8
    percentile_cont: float8 interval -> interval
    percentile_disc: float8 anyelement -> anyelement
    mode any_value first_value last_value: anyelement -> anyelement
    lag lead: anyelement int4? -> anyelement, anycompatible int4 anycompatible -> anycompatible
    nth_value: anyelement int4 -> anyelement
    ntile: int4 -> int4
"""


def declared_signatures() -> Iterator[tuple[str, tuple[str, ...], str, bool]]:
    """Yield the name, the argument types and the result type of each, and whether it is variadic."""
    for line in _SIGNATURES.strip().splitlines():
        names, signatures = line.split(":")
        for template in map(" ".join, product(names.split(), signatures.split(","))):
            letters = sorted(set(re.findall("[A-Z]", template)))
            for kinds in product(*(_FAMILIES[each].split() for each in letters)):
                words = template.translate(dict(zip(map(ord, letters), kinds, strict=True))).split()
                arguments = tuple(each.strip(".?") for each in words[1:-2])
                if "? " in template:
                    yield words[0], arguments[:-1], words[-1], False
                yield words[0], arguments, words[-1], "..." in template
