"""A read-only status page for a cluster or an embedded store.

`server.Dashboard` samples the cluster's health and serves the page. `view` turns consecutive samples into
the JSON document that ``page.js`` renders.
"""

PORT = 9300
