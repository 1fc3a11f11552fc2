"""Simulated clusters that only the tests run: with bulk loads, pins or disks."""
