"""Column encodings and string dictionaries.

Entry point: `encoded.Packed` and `dictionary.Pool`.
Reading order: dtypes, string_heap, dictionary, encoded, frame_of_reference.
"""
