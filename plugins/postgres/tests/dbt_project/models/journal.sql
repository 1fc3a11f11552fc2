{{ config(materialized="incremental") }}
select count(*) as n_orders from {{ ref("staged") }}
