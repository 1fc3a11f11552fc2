"""Column encodings and string dictionaries.

The number stored for a NULL is arbitrary, and the segments of one column can have different widths. A value
that stands in for NULL in an aggregate must therefore be neutral for the column's whole type.

Entry points: `encoded.EncodedColumn` and `dictionary.Dictionary`.
Reading order: dtypes, string_heap, dictionary, encoded, frame_of_reference.
"""
