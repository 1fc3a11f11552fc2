{{ config(materialized="table", schema="marts", indexes=[{"columns": ["city"], "unique": true}]) }}
select city, coalesce(sum(amount), 0) as amount, {{ dbt.datediff("min(changed)", "max(changed)", "day") }} as days
from {{ ref("customers") }} c left join {{ ref("paid") }} p on p.customer = c.id
group by 1
