"""Programs on top of a store: the command line (`cli`) and the `demo`."""
