{{ config(materialized="incremental", unique_key="id", on_schema_change="append_new_columns") }}
select id, status, changed {% if is_incremental() %}, amount {% endif %}
from {{ ref("staged") }}
{% if is_incremental() %} where changed > (select max(changed) from {{ this }}) {% endif %}
