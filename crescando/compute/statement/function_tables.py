"""Lists the scalar functions by their module in `compute.functions`, which loads when one is first used.

``tests/common/test_lazy.py`` reports a name that is missing here.
"""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from crescando.common.lazy import LazyTable

PACKAGE = "crescando.compute.functions"

OPERATORS_BY_MODULE = {
    "arrays": """
        array_append array_cat array_contains array_decimal_series array_dimension array_dims array_draws
        array_fill array_get array_has array_length array_lower array_ndims array_of array_of_vector
        array_order array_overlaps array_permuted array_position array_positions array_prepend array_remove
        array_remove_at array_replace array_replace_at array_reverse array_series array_set array_set_slice
        array_slice array_to_string array_upper cardinality string_to_array trim_array
    """,
    "binary": """
        bit_length bytes_bit_count bytes_btrim bytes_ltrim bytes_md5 bytes_position bytes_reverse bytes_rtrim
        bytes_to_escaped_string bytes_to_string convert_from convert_to crc32 crc32c decode encode get_bit
        get_byte octet_length set_bit set_byte sha224 sha256 sha384 sha512 string_to_bytes
    """,
    "clauses": "is_frame_size limit_count offset_count percentile_fraction",
    "collations": """
        collated_casefold collated_initcap collated_jsonb_sort_key collated_lower collated_upper
        collation_class collation_key collation_string collation_tagged
    """,
    "datetimes": """
        add_micros add_months date_add date_diff extract_day extract_dow extract_doy extract_epoch
        extract_hour extract_isodow extract_isoyear extract_minute extract_month extract_quarter
        extract_second extract_week extract_year micros_between trunc_day trunc_hour trunc_minute trunc_month
        trunc_quarter trunc_second trunc_week trunc_year
    """,
    "draws": "fraction_of_hash number_between uuid_of_hashes",
    "elementary": """
        acos acosd acosh asin asind asinh atan atan2 atan2d atand atanh cbrt cos cosd cosh cot cotd degrees
        dpow dsqrt exp ln log10 radians sin sind sinh tan tand tanh
    """,
    "elementwise": "array_all array_any array_map collated_array_all collated_array_any",
    "equality": "canonical",
    "floats": """
        boolin dround dsign dtof dtoi8 float4in float4out float8div float8in float8mi float8mul float8out
        float8pl float8up
    """,
    "formatting": """
        concat_ws format initcap overlay parse_ident quote_ident quote_literal quote_nullable unistr
    """,
    "hashes": "partition_hash partition_remainder",
    "integers": """
        int2shl int2shr int4gcd int4lcm int4shl int4shr int8gcd int8lcm int8shl int8shr leading_bits to_bin32
        to_bin64 to_hex32 to_hex64 to_oct32 to_oct64
    """,
    "intervals": """
        add_intervals days_of divide_interval elapsed format_interval frame_offset interpolate_intervals
        interval_length join_interval justify_days justify_hours justify_interval make_interval make_time
        micros_of months_of multiply_interval negate_interval parse_interval read_interval repeat_interval
        round_interval round_time shift_time since_midnight subtract_intervals sum_intervals time_of_day
        truncate_interval
    """,
    "json_access": """
        json_array_length json_at json_elements json_get json_get_text json_input json_keys json_text_at
        json_typeof json_values jsonb_get jsonb_get_text jsonb_input jsonb_scalar jsonb_text_at uuid_input
    """,
    "json_builders": """
        json_object json_of json_of_array json_of_fields json_of_lines json_of_pairs json_pair jsonb_object
    """,
    "json_changes": """
        json_strip_nulls jsonb_assign jsonb_concat jsonb_delete jsonb_delete_path jsonb_insert jsonb_pretty
        jsonb_set jsonb_strip_nulls
    """,
    "json_comparison": """
        jsonb_canonical jsonb_contained jsonb_contains jsonb_exists jsonb_exists_all jsonb_exists_any
        jsonb_extreme jsonb_includes jsonb_sort_key
    """,
    "json_members": "json_of_members",
    "json_tests": "is_json json_with_unique_keys",
    "localized": """
        localized_float4_to_char localized_float8_to_char localized_format_instant localized_format_timestamp
        localized_int4_to_char localized_int8_to_char localized_numeric_to_char localized_to_number
    """,
    "moments": "comoment correlation product_error",
    "money": "money_cents money_string",
    "networks": """
        broadcast cidr_abbrev cidr_set_masklen cidr_to_inet family host hostmask inet_abbrev inet_merge
        inet_same_family inet_set_masklen inetand inetmi inetmi_int8 inetnot inetor inetpl int8pl_inet masklen
        netmask network network_overlap network_show network_sub network_subeq network_sup network_supeq
    """,
    "number_formats": "float4_to_char float8_to_char int4_to_char int8_to_char numeric_to_char to_number",
    "numbers": "abs bitand bitor bitxor ceil floor power round sign sqrt trunc",
    "numeric_math": """
        array_bucket factorial float8_array_bucket min_scale numeric_bucket numeric_div_trunc numeric_exp
        numeric_gcd numeric_lcm numeric_ln numeric_log numeric_power numeric_sqrt scale trim_scale
        width_bucket
    """,
    "record_json": "json_of_record",
    "records": "record_fields record_key record_keys record_of",
    "regexes": """
        collated_regexp_count collated_regexp_instr collated_regexp_like collated_regexp_match
        collated_regexp_match_list collated_regexp_replace collated_regexp_split_to_array
        collated_regexp_substr collated_regexp_substring regexp_count regexp_instr regexp_like regexp_match
        regexp_match_list regexp_replace regexp_split_to_array regexp_substr regexp_substring
        similar_to_escape
    """,
    "special": "erf erfc gamma lgamma",
    "strings": """
        ascii chr concat contains ends_with fit_length ilike left length like lower lpad ltrim md5 repeat
        replace reverse right rpad rtrim split_part starts_with strpos substr substr_for translate trim upper
    """,
    "time_fields": """
        field_of_date field_of_interval field_of_time field_of_timestamp field_of_timestamptz part_of_interval
        part_of_time part_of_timestamp part_of_timestamptz
    """,
    "timestamps": """
        age bin_instant bin_timestamp fixed_zone format_instant format_timestamp from_epoch from_local
        instant_series local_string make_date make_timestamp ordered_date ordered_timestamp
        ordered_timestamptz parse_date parse_instant parse_time parse_timestamp periods_overlap round_instant
        round_timestamp shift_instant shift_length shift_timestamp timestamp_series to_date to_local
        to_timestamp truncate_instant truncate_timestamp zone_named zone_or_offset_named
    """,
    "user_types": "domain_accepts enum_label enum_range enum_rank enum_value",
    "uuids": "uuid_at uuid_extract_timestamp uuid_extract_version",
    "wide_decimals": """
        numeric_abs numeric_ceil numeric_compare numeric_fit numeric_floor numeric_key numeric_parts
        numeric_round numeric_sign numeric_total numeric_trunc numeric_variance widen
    """,
}

OTHER_NAMES_BY_MODULE = {
    "binary": "bit_count btrim cast ltrim md5 position reverse rtrim",
    "datetimes": """
        datediff day dayofmonth dayofyear dow doy epoch hour isodow isoyear minute month quarter second week
        year
    """,
    "elementary": "^ log pow power sqrt |/ ||/",
    "floats": "cast",
    "integers": "<< >> gcd lcm to_bin to_hex to_oct",
    "intervals": "* + - / cast date_trunc to_char",
    "json_access": "#> #>> -> ->> cast jsonb_array_length jsonb_typeof",
    "json_changes": "#- - ||",
    "json_comparison": "<@ ? ?& ?| @>",
    "networks": "& && + - << <<= >> >>= abbrev cast set_masklen text | ~",
    "number_formats": "to_char",
    "numbers": "# ceiling pow",
    "numeric_math": "^ div exp gcd lcm ln log log10 pow power sqrt",
    "regexes": "substring",
    "strings": "btrim char_length character_length endswith instr len position startswith substring",
    "time_fields": "date_part extract",
    "timestamps": "+ cast date_bin date_trunc overlaps to_char",
}
"""The names in the SQL dialects that are not among a module's operators."""


class OperatorTable[T](LazyTable[T]):
    """A table by operator. Every statement reads it, so ``in`` and repeated lookups run no Python code.

    `entries` are those that no function provides.
    """

    if not TYPE_CHECKING:
        __slots__ = ("__contains__", "__getitem__")  # They hold the methods of a set and of a dictionary.

    def __init__(self, entries: Mapping[str, T]) -> None:
        super().__init__(PACKAGE, OPERATORS_BY_MODULE, entries=dict(entries))
        self._operators, self._found = {*self._pending, *entries}, _Memo(super().__getitem__)
        self.__contains__ = self._operators.__contains__  # type: ignore[method-assign]
        self.__getitem__ = self._found.__getitem__  # type: ignore[method-assign]

    def __setitem__(self, key: str, value: T) -> None:
        super().__setitem__(key, value)
        self._found.pop(key, None)
        self._operators.add(key)

    def __delitem__(self, key: str) -> None:
        super().__delitem__(key)
        self._found.pop(key, None)
        self._operators.discard(key)

    def get(self, key: str, default: Any = None) -> Any:
        return self[key] if key in self else default


class _Memo[T](dict[str, T]):
    def __init__(self, find: Callable[[str], T]) -> None:
        self._find = find

    def __missing__(self, key: str) -> T:
        return self.setdefault(key, self._find(key))
