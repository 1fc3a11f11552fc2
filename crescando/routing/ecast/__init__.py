"""E-Cast: ordered multicast through replicated routers.

*Application processes* (clients, storage processes and supervisors) submit messages to the leader of the
*routers*. The routers agree on one log, the *m-seq*, in which each consensus *instance* is a batch of
messages. The leader delivers each message to its *destset*, the destinations that the Config computes. The
message is *stable* once each of them has confirmed it or been declared failed (*suspected*).

Entry points: `application.Application` and `router.Router`.
Reading order: messages, application, mseq, stability, proposer, log, router.
"""
