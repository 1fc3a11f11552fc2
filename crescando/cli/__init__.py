"""The ``crescando`` command.

Entry point: `main.main`.
Reading order: main, clusters, elastic, certs.
"""
