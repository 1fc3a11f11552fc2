"""A loopback client for the monitoring endpoints."""

from contextlib import closing
from http.client import HTTPConnection

from prometheus_client.parser import text_string_to_metric_families

from tests.cluster.nodes.clusters import PATIENCE_S


def get(port, path, **headers):
    with closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)) as connection:
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


def scrape(port):
    """Return {name without prefix: {node or None: value}}."""
    status, body = get(port, "/metrics")
    assert status == 200, body
    return {
        family.samples[0].name.removeprefix("crescando_"): {
            sample.labels.get("node"): sample.value for sample in family.samples
        }
        for family in text_string_to_metric_families(body)
        if family.name.startswith("crescando_")
    }
