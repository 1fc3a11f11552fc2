"""Programs on top of a store: the command line, backups and the demo."""
