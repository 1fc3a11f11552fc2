"""The limits and thresholds that the reference quotes. A page writes each as ``{{ name }}``."""

from crescando_postgres.session import settings, statements, transactions

from crescando import schema
from crescando.catalog import jobs, names, user_types
from crescando.client.bulk import tickets
from crescando.client.execution import write_sizes
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer import enforcement
from crescando.compute.statement import functions, relations, shape
from crescando.engine import preparing, validate
from crescando.expressions import expression, parser
from crescando.query.bind import expansion, translate
from crescando.roles.protocol import pins
from crescando.routing import loads
from crescando.spec import ClientLimits, StorageLimits

NUMBERS: dict[str, int] = {
    # The routes of writes.
    "claimed_rows": write_paths.CLAIMED_ROWS,
    "staged_rows": write_paths.LARGE_ROWS,
    "inserted_rows": write_paths.INSERTED_ROWS,
    "request_rows": write_paths.REQUEST_ROWS,
    "lookup_rows": write_paths.LOOKUP_ROWS,
    "fork_rows": write_paths.BUFFERED_ROWS,
    "busy_rows": write_paths.BUSY_ROWS,
    "buffered_rows_max": write_paths.CHANGED_MAX,
    "prepared_rows": preparing.LARGE_ROWS,
    "pipelined_writes": write_sizes.PIPELINED_MAX,
    # Definitions.
    "table_name_length": schema.TABLE_NAME_MAX,
    "columns": schema.COLUMNS_MAX,
    "constraints": schema.CONSTRAINTS_MAX,
    "cascade_levels": enforcement.CASCADE_DEPTH_MAX,
    "enum_labels": user_types.LABELS_MAX,
    "schemas": names.SCHEMAS_MAX,
    "view_uses": expansion.EXPANSIONS_MAX,
    "view_length": expansion.EXPANDED_LENGTH_MAX,
    # Statements.
    "expression_length": parser.LENGTH_MAX,
    "expression_depth": expression.DEPTH_MAX,
    "expression_nodes": validate.NODES_MAX,
    "string_length": functions.STRING_LENGTH_MAX,
    "output_name_length": translate.NAME_MAX,
    "joined_tables": relations.RELATIONS_MAX,
    "batch_writes": shape.STEPS_MAX,
    "open_operations": ClientLimits().open_operations,
    # Loads and pins.
    "open_loads": loads.LOADS_MAX,
    "jobs": loads.JOBS_MAX,
    "single_use_jobs": loads.UNNAMED_JOBS_MAX,
    "earlier_epochs": jobs.EARLIER_EPOCHS_MAX,
    "job_name_length": tickets.JOB_CHARACTERS_MAX,
    "pins": StorageLimits().pins,
    "parts": pins.PARTS_MAX,
    # The sessions of the PostgreSQL server.
    "prepared_statements": statements.STATEMENTS_MAX,
    "portals": statements.PORTALS_MAX,
    "temporary_objects": names.TEMPORARY_MAX,
    "custom_settings": settings.CUSTOM_SETTINGS_MAX,
    "setting_length": settings.VALUE_LENGTH_MAX,
    "savepoints": transactions.SAVEPOINTS_MAX,
}
