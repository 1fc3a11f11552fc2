"""Column encodings and string dictionaries.

Entry points: `encoded.EncodedColumn` and `dictionary.Dictionary`.
Reading order: dtypes, string_heap, dictionary, encoded, frame_of_reference.
"""
