"""Times every function, operator and aggregate, and the statements that once were cliffs, against peers."""
