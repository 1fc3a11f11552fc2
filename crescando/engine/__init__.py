"""The storage engine interface, and the code that both engines share.

Entry point: `base.Engine`.
Reading order: statement, base, validate, plan, then kv (the reference) and scan.
"""

from crescando._moved import old_names
from crescando.engine.base import Engine

__all__ = ["Engine"]

__getattr__ = old_names(__name__)
