"""Pipelined, reconfigurable Multi-Paxos.

Entry point: `replica.Replica`.
Reading order: messages, acceptor, leader, learner, election, replica.
"""
