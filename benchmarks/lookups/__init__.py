"""The selective statements of an application against PostgreSQL, and the workloads that suit no index."""
