"""Prepare large updates and deletes in short steps, so that their commit only installs arrays.

Reading order: branch, revisions, matching, copies, registry, survey, sample.
"""
