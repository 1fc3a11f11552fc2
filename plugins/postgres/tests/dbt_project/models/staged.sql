select id, customer, amount::numeric(10, 2) as amount, status, changed, {{ dbt.hash("id") }} as digest
from {{ ref("orders") }}
