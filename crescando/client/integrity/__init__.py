"""What constraints mean for rows: `checks` binds and evaluates CHECK, and `violations` builds the errors.

Transactions enforce constraints in `serializable.enforcement`, and other writes in `atomic`.
"""
