select city, rank() over (order by amount desc) as place from {{ ref("revenue") }}
