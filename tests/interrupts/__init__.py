"""Interrupts, finalizers and log handlers: the application's code at unexpected points."""
