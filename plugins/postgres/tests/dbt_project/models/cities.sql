{{ config(materialized="table", unlogged=true, contract={"enforced": true}) }}
select id, city from {{ ref("customers") }}
