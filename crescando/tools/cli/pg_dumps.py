"""The conventions of pg_dump: its header and its settings."""

import re

SKIPPED = re.compile(r"(?is)select\s+(?:pg_catalog\.)?set_config\('search_path',\s*'(?:public)?',\s*false\)")
OWNER_CHANGE = re.compile(r'(?is)alter\s.*\sowner\s+to\s+(?:\w+|"(?:[^"]|"")+")')
"""A dump's roles are not loaded, so its objects get the store's default owner."""

_DUMP = re.compile(
    r"(?m)^(?:-- PostgreSQL database (?:cluster )?dump"
    r"|SELECT pg_catalog\.set_config\('search_path', '', false\);)\r?$"
)
_PREAMBLE = re.compile(r"(?:\s++|--.*+|\\restrict .*+|SET [^;]*+;|SELECT pg_catalog\.set_config.*+)*+")


def is_pg_dump(script: str) -> bool:
    """Return whether a script begins with the comment or the settings that pg_dump writes."""
    preamble = _PREAMBLE.match(script)
    return bool(preamble and _DUMP.search(preamble[0]))
