"""DDL, and the utility statements that accompany it in scripts.

The grammar is read directly from the tokens, so an unsupported clause is refused where it stands. A clause
becomes a `changes.Change`, a pure function on a schema. Names are resolved in a fresh catalog at each
execution.
"""

from crescando.query.ddl.rendering import create_table_statement
from crescando.query.ddl.statements import plan_ddl

__all__ = ["create_table_statement", "plan_ddl"]
