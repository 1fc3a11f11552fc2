{{ config(
    materialized="incremental", incremental_strategy="microbatch", unique_key="id",
    event_time="changed", begin="2024-01-01", batch_size="year", lookback=100
) }}
select id, status, changed from {{ ref("events") }}
