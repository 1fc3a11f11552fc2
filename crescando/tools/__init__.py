"""Programs on top of a store: the command line and the demo."""
