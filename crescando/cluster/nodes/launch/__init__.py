"""Start, stop, restart and check the nodes of a cluster from outside, on behalf of the CLI.

Entry point: `launcher.Launcher`.

Reading order: launcher, run_directory, logs, host_names, additions, host_folders, rolling, doctor.
"""
