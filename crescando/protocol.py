"""The path under which the manual shows `crescando.roles.protocol.requests.Explanation`."""

import sys

from crescando.roles.protocol import requests

__path__: list[str] = []

sys.modules[f"{__name__}.requests"] = requests
