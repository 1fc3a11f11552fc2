"""The ``crescando`` command. The entry point is `main.main`."""
