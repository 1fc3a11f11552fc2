"""Short runs of the whole product, for ``make test``."""
