"""Decoding and admission control for scan cycles.

Entry point: `admission.Admission`.
Reading order: decoding, batches, budget, admission, backpressure, deferred.
"""
