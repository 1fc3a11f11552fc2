"""Keep the partial results of grouping scans, so that a repeated question scans only what has changed.

`questions` derives the key of a scan's results, and `changes` proves which of them are exact for a state.
Only these two decide what is correct. `refresh` chooses what to reuse and to keep, and `kept` holds it.
"""
