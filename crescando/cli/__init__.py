"""The ``crescando`` command.

Entry point: `main.main`.
Reading order: main, target, sql, interpreter, output, shell, files, clusters, elastic, certs.
"""
