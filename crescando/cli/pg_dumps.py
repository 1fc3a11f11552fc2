"""The conventions of pg_dump: its header and its settings."""

from __future__ import annotations

import re

from crescando.sql.lexicon import OPAQUE

SKIPPED = re.compile(r"(?is)select\s+(?:pg_catalog\.)?set_config\('search_path',\s*'(?:public)?',\s*false\)")
OWNER_CHANGE = re.compile(r'(?is)alter\s.*\sowner\s+to\s+(?:\w+|"(?:[^"]|"")+")')
"""A dump's roles are not loaded, so its objects get the store's default owner."""
ON_SEQUENCE = re.compile(r"(?i)(?:create|alter|drop)\s+sequence\s|select\s+(?:pg_catalog\.)?setval\(")

_DUMP = re.compile(
    r"(?m)^(?:-- PostgreSQL database (?:cluster )?dump"
    r"|SELECT pg_catalog\.set_config\('search_path', '', false\);)\r?$"
)
_PREAMBLE = re.compile(r"(?:\s++|--.*+|\\restrict .*+|SET [^;]*+;|SELECT pg_catalog\.set_config.*+)*+")
_EXPRESSION = re.compile(
    r"(?is)^(?:select|with|update|delete|create\s+(?:or\s+replace\s+)?view)\b"
    r"|^create\s+unique\s+index\b.*(?:\(.*\(|\bwhere\b)"
    r"|^(?:create|alter)\s+table\b.*\b(?:check|select|(?<!by )default(?!\s+nextval\b))\b"
)


def is_pg_dump(script: str) -> bool:
    """Return whether a script begins with the comment or the settings that pg_dump writes."""
    preamble = _PREAMBLE.match(script)
    return bool(preamble and _DUMP.search(preamble[0]))


def depends_on_dialect(statement: str) -> bool:
    """Return whether a statement of a dump has expressions, whose meaning differs between the dialects."""
    return bool(_EXPRESSION.match(re.sub(OPAQUE, "_", statement)))
