"""The features that the suite tests. docs/reference/dbapi.md lists those that are switched off."""

from sqlalchemy.testing import exclusions
from sqlalchemy.testing.requirements import SuiteRequirements

SUPPORTED = """
    create_table_as table_ddl_if_exists index_ddl_if_exists unicode_ddl percent_schema_names
    views create_or_replace_view server_defaults expression_server_defaults deferrable_fks
    identity_columns
    reflects_pk_names check_constraint_reflection inline_check_constraint_reflection
    foreign_key_constraint_name_reflection foreign_key_constraint_option_reflection_ondelete
    foreign_key_constraint_option_reflection_onupdate fk_constraint_option_reflection_ondelete_restrict
    fk_constraint_option_reflection_ondelete_noaction fk_constraint_option_reflection_onupdate_restrict
    indexes_check_column_order indexes_with_expressions reflect_indexes_with_expressions
    table_value_constructor boolean_col_expressions nullsordering intersect except_ tuple_in
    window_functions window_range window_range_numeric aggregate_order_by
    ctes ctes_with_update_delete ctes_with_values ctes_on_dml update_from delete_from
    order_by_label_with_expression mod_operator_as_percent_sign
    fetch_first fetch_no_order_by fetch_expression fetch_offset_with_options
    autocommit skip_autocommit_rollback isolation_level savepoints
    nvarchar_types json_type datetime_interval datetime_literals datetime_timezone timestamp_microseconds
    datetime_historic datetime_timezone_historic date_historic infinity_floats
    float_or_double_precision_behaves_generically precision_numerics_enotation_small
    supports_distinct_on regexp_match regexp_replace fetch_ties uuid_data_type
    supports_bitwise_and supports_bitwise_or supports_bitwise_xor supports_bitwise_not supports_bitwise_shift
    precision_numerics_retains_significant_digits
    sequences comment_reflection comment_reflection_full_unicode constraint_comment_reflection
    temp_table_names has_temp_table temporary_views reflect_table_options
    computed_columns computed_columns_stored computed_columns_reflect_persisted
    computed_columns_default_persisted identity_columns_standard index_reflects_included_columns
    schema_create_delete cross_schema_fk_reflection create_temp_table_as
    temp_table_comment_reflection window_range_non_numeric default_schema_name_switch
    precision_numerics_many_significant_digits legacy_unconditional_json_extract
"""
"""Features that SQLAlchemy tests only on request."""


class Requirements(SuiteRequirements):
    pass


for name in SUPPORTED.split():
    assert hasattr(SuiteRequirements, name), name
    setattr(Requirements, name, property(lambda _: exclusions.open()))
