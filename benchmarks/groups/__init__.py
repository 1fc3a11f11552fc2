"""The group protocols and the hierarchical broadcast, in virtual time."""
