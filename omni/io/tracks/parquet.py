"""Export tracks as a long-format Parquet table, with metadata under the schema key `omni`."""

from collections.abc import Sequence
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import COLUMNS, FLOAT32_COLUMNS, format_metadata, iter_table_chunks

__all__ = ["write"]

_COLUMN_TYPES = {
    "track": pa.int64(),
    "visible": pa.bool_(),
    "name": pa.string(),
    "file": pa.string(),
}
_COLUMN_TYPES |= {name: pa.float32() for name in FLOAT32_COLUMNS}
"""Types of the columns that are not float64."""


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write the table with one row group per chunk of tracks."""
    schema = pa.schema([(name, _COLUMN_TYPES.get(name, pa.float64())) for name in COLUMNS])
    schema = schema.with_metadata({"omni": format_metadata(tracks)})
    with pq.ParquetWriter(path, schema) as writer:
        for columns in iter_table_chunks(tracks, names):
            writer.write_table(pa.table(columns, schema=schema))
