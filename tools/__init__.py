"""Scripts that build releases."""
