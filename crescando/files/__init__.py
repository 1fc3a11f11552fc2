"""Loading and exporting files.

`dataset` lists the files of a load, and `source` decompresses and decodes each. Readers of strings
(`delimited` and `workbook` with `layout`, `jsonlines`, `documents`) feed `inference` (with `numbers` and
`dates`); `xlsx` parses a workbook's cells, with `package` and `cell_formats`. `columnar` reads Parquet and
Arrow with `logical_types`, `variants` and `casts`. `load` stages the rows. `export` is the inverse.
This package imports pyarrow, so other packages import it inside functions.
"""

from crescando.files.export import ExportReport, export_file, write_answer
from crescando.files.load import LoadReport, load_file

__all__ = ["ExportReport", "LoadReport", "export_file", "load_file", "write_answer"]
