"""E-Cast: ordered multicast through replicated routers.

Entry point: `application.Application` and `router.Router`.
Reading order: messages, application, mseq, stability, proposer, router.
"""
