{{ config(materialized="incremental", incremental_strategy="merge", unique_key="id") }}
select id, status, amount, changed from {{ ref("staged") }}
{% if is_incremental() %} union all select 9, 'new', 1.5, null {% endif %}
