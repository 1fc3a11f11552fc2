"""Pipelined, reconfigurable Multi-Paxos.

An *instance* is one slot of the log, decided by one run of Paxos. A *ballot* is a proposal number that
belongs to one member. A *turn* is the handling of some inputs, ended by a call of ``flush``. INV-n refers to
docs/developers/internals/invariants.md.

Entry point: `replica.Replica`.
Reading order: messages, acceptor, leader, learner, election, follower, replica.
"""
