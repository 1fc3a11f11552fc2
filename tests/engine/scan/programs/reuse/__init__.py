"""Compare refreshes with scans that reuse nothing."""
