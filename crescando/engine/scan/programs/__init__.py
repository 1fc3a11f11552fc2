"""Prepared programs: reads that are compiled once for their shape, and then only bound and run.

They execute every join, and the reads of one table unless those arrive in crowds, which a cycle matches
together. `launcher` begins an `execution.Execution` on the `states` of the tables. `routes` chooses how
its tables are joined, and `compiler` translates the shape into scans, each of which is a list of instructions
for `kernels.programs`. A program rests on `facts` about the data and checks them as it runs; if one fails,
the read is compiled again. `batches` runs scans together or in parallel, and one execution can answer
several joins of a shape; see `teams`. `description` and `disassembler` print a program for EXPLAIN.
"""
