"""Translates an UPDATE that lists new values for many keys, as ORMs write it, into one of a fixed size.

For example, ``UPDATE t SET v = CASE WHEN id = 1 THEN 10 WHEN id = 2 THEN 20 ... END WHERE id IN (1, 2, ...)``
passes these modules:

1. `condensing` reduces it to its *one-row form*, which has a parameter for each list of constants:
   ``UPDATE t SET v = CASE WHEN id = $1 THEN $2 END WHERE id IN ($3)``.
2. The ordinary translation of that form reports its errors, and infers the types of its parameters.
3. `rewriting` lets the parameters stand for whole lists:
   ``UPDATE t SET v = lookup(id, $1, $2) WHERE id = ANY ($3)``.
4. `cells` reads the constants, and `translation` builds the lists for each execution.

Steps 2 and 3 and the plan are shared by statements of any length. ``FROM (VALUES ...)`` is treated alike, and
then needs no join. Any step may raise `UnsuitedError`, and the statement is then translated as it is written.
"""
