"""The former location of `LoopBackend`, from which `administration` imports it."""

from crescando.backend.loop_backend import LoopBackend

__all__ = ["LoopBackend"]
