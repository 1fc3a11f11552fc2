"""Loading and exporting CSV, TSV, JSON Lines and Parquet files.

A load passes through `source` (decompression and decoding), a reader (`delimited` with `layout`,
`jsonlines` or `parquet`), `inference` (with `numbers` and `dates`) and `load`. `export` is the inverse.
This package imports pyarrow, so other packages import it inside functions.
"""

from crescando.files.export import ExportReport, export_file, write_answer
from crescando.files.load import LoadReport, load_file

__all__ = ["ExportReport", "LoadReport", "export_file", "load_file", "write_answer"]
