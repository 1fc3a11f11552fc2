{{ config(materialized="table") }}
select id, month, route, status, delay from public.flights
