{{ config(materialized="incremental", unique_key="id") }}
select id, month, delay from public.flights {% if is_incremental() %} where month >= 11 {% endif %}
