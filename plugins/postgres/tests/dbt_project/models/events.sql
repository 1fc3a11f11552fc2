{{ config(materialized="table", event_time="changed") }}
select id, status, changed from {{ ref("staged") }}
