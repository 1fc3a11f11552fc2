"""Queued and in-flight operations of a client.

Entry point: `in_flight`.
Reading order: records, payload, in_flight, in_flight_batches, reassembly.
"""
