"""Every short history of hosts and their disks, and whether the cluster may start after it."""
