"""The event loop, the threads and the driver that runs every core.

Entry point: `pump.Pump`.
Reading order: pump, loop, scan_threads.
"""
