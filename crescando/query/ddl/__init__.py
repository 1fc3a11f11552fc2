"""Executes DDL, and the utility statements that accompany it in scripts.

Names are resolved in a fresh catalog at each execution.
"""

from crescando.query.ddl.rendering import create_table_statement
from crescando.query.ddl.statements import plan_ddl

__all__ = ["create_table_statement", "plan_ddl"]
