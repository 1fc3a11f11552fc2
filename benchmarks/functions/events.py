"""The statements of a web analytics service on the properties, URLs and local times of its events."""

_MONTH = "ts >= '2024-03-01' AND ts < '2024-04-01'"

STATEMENTS = {
    "The keys of a month's events": (
        f"SELECT k, count(*) FROM events, jsonb_object_keys(props) k WHERE {_MONTH} GROUP BY 1"
    ),
    "Their keys and values": (
        f"SELECT key, count(DISTINCT value) FROM events, jsonb_each_text(props) WHERE {_MONTH} GROUP BY 1"
    ),
    "Containment": """SELECT count(*) FROM events WHERE props @> '{"plan": "p1", "paid": true}'""",
    "The elements of arrays": (
        "SELECT tag, count(*) FROM events, jsonb_array_elements_text(props -> 'tags') tag "
        f"WHERE {_MONTH} GROUP BY 1"
    ),
    "Days in each site's own zone": (
        "SELECT s.id, (e.ts AT TIME ZONE s.zone)::date, count(*) FROM events e JOIN sites s ON s.id = e.site "
        f"WHERE {_MONTH} GROUP BY 1, 2"
    ),
    "A parameter of URLs": "SELECT substring(url FROM 'utm_source=([^&]+)'), count(*) FROM events GROUP BY 1",
    "`jsonb_set` on one site's events": (
        "UPDATE events SET props = jsonb_set(props, '{reviewed}', 'true') WHERE site = 7"
    ),
}
