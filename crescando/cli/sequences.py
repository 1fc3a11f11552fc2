"""Statements on sequences in scripts of the default dialect, where each sequence belongs to a column."""

from __future__ import annotations

import re

from crescando import Session
from crescando.catalog.constraints import Identity
from crescando.catalog.names import SCHEMA, Namespace
from crescando.catalog.sequences import Sequence, sequences_of
from crescando.sql.dialects import CRESCANDO
from crescando.sql.lexicon import STRING
from crescando.sql.parser import SCHEMAS, Parser, quote_name

_SKIPPED = re.compile(r"(?is)alter\s+sequence\s+\S+\s+owned\s+by\s|drop\s+sequence\s")
_CREATE = re.compile(r"(?i)create\s+sequence\s")
_SETVAL = re.compile(
    rf"(?i)select\s+(?:pg_catalog\.)?setval\(({STRING}),\s*(-?[0-9]{{1,19}})(?:,\s*(true|false))?\)"
)
_USE = re.compile(r"(?is)(?:create|alter)\s+table\s.*?(?:nextval\s*\(|sequence\s+name\s)")


class ScriptSequences:
    """Turns the sequences of a script into options of the identity columns that they serve."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._options: dict[str, Identity] = {}

    def execute(self, statement: str) -> bool:
        """Run a statement if it concerns a sequence, and return whether it did."""
        if _CREATE.match(statement):
            cursor = Parser.of(statement, CRESCANDO)
            cursor.expect("create sequence")
            cursor.accept("if not exists")
            name, options = _stored_name(cursor), cursor.identity_of(cursor.sequence_options())
            if cursor.peek().kind != "end":
                raise cursor.unexpected()
            self._options[name.lower()] = options
        elif found := _SETVAL.fullmatch(statement):
            name = _stored_name(Parser.of(found[1][1:-1].replace("''", "'"), CRESCANDO))
            self._set(name, int(found[2]), is_used=(found[3] or "").lower() != "false")
        elif _USE.match(statement):
            self._define(statement)
        else:
            return bool(_SKIPPED.match(statement))
        return True

    def _sequences(self) -> list[Sequence]:
        catalog = self._session._fetch_catalog(dict, "the request to list sequences").result()
        return list(sequences_of(catalog.values()))

    def _define(self, statement: str) -> None:
        before = {each.name for each in self._sequences()}
        self._session.sql(statement)
        for each in self._sequences():
            options = self._options.get(each.name.lower(), Identity())
            if each.name not in before and options != Identity():
                self._alter(each, f"SET INCREMENT BY {options.step}", f"SET START WITH {options.start}")

    def _set(self, name: str, value: int, *, is_used: bool) -> None:
        """A dump of data can name sequences that its target lacks, or has under another name."""
        sequences = self._sequences()
        found = (
            [x for x in sequences if x.name == name]
            or [x for x in sequences if f"{x.host.name}_{x.column.name}_seq" == name]
            or [x for x in sequences if x.name == name.lower()]
        )
        for each in found:
            if each.is_entry:
                literal = each.name.replace("'", "''")
                self._session.sql(f"SELECT setval('{literal}', {value}, {is_used})")
            else:  # Unlike setval, this ignores MINVALUE.
                self._alter(each, f"RESTART WITH {value + each.options.step * is_used}")

    def _alter(self, sequence: Sequence, *actions: str) -> None:
        table, column = quote_name(sequence.host.name), quote_name(sequence.column.name)
        self._session.sql(f"ALTER TABLE {table} " + ", ".join(f"ALTER COLUMN {column} {x}" for x in actions))


def _stored_name(cursor: Parser) -> str:
    name = cursor.relation()
    return Namespace(schema=SCHEMA if name.db.lower() in ("", *SCHEMAS) else name.db).prefix + name.name
