"""Prepared programs: reads that are compiled once for their shape, and then only bound and run.

`cache.Programs` begins an `execution.Execution` on the `states` of the tables. `compiler` translates the
shape into scans, each of which is a list of instructions for `kernels.programs`. A program rests on `facts`
about the data and checks them as it runs; if one fails, the read is compiled again. A read that has no
program, or that meets an error, is *declined*, and its caller executes it in a cycle.
"""
