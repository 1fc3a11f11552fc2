"""The ``crescando`` command. `main.main` is the entry point; each command module registers itself with
``add_to``.
"""
