"""Recognize binary files by their first bytes, so that an error can name the format. This module does no I/O."""

from __future__ import annotations

import re

from ._number_cells import BadInput

START_BYTES = 4096
"""The number of first bytes that are searched."""

_SAVE = "Save the sheet as CSV."
_UNPACK = "Unpack it, and give the CSV file."
_EXPORT = "Export the table as CSV."
_FORMATS = (
    (rb"PK\x03\x04.*opendocument\.spreadsheet", "an OpenDocument spreadsheet", _SAVE),
    (rb"PK\x03\x04.*Index/\w+\.iwa", "a Numbers workbook or another iWork document", _EXPORT),
    (rb"PK\x03\x04.*\x00\x00word/", "a Word document", _EXPORT),
    (rb"PK\x03\x04.*(\x00xl/|\[Content_Types\]\.xml|\x00docProps/|\x00_rels/)", "an Excel workbook", _SAVE),
    (rb"PK(\x03\x04|\x05\x06|\x07\x08)", "a ZIP archive", _UNPACK),
    (rb"\xd0\xcf\x11\xe0", "an Excel workbook or another Office document", _SAVE),
    (rb"\x1f\x8b", "a gzip archive", _UNPACK),
    (rb"BZh\d1AY&SY", "a bzip2 archive", _UNPACK),
    (rb"\xfd7zXZ\x00", "an xz archive", _UNPACK),
    (rb"\x28\xb5\x2f\xfd", "a Zstandard archive", _UNPACK),
    (rb"7z\xbc\xaf\x27\x1c", "a 7-Zip archive", _UNPACK),
    (rb"Rar!\x1a\x07", "a RAR archive", _UNPACK),
    (rb".{257}ustar(\x00|  \x00)", "a tar archive", _UNPACK),
    (rb"PAR1\x15", "a Parquet file", _EXPORT),
    (rb"ARROW1\x00", "an Arrow file", _EXPORT),
    (rb"SQLite format 3\x00", "an SQLite database", _EXPORT),
    (rb"\x89HDF\r\n", "an HDF5 file", _EXPORT),
    (rb"\x93NUMPY", "a NumPy file", _EXPORT),
    (rb"%PDF-\d", "a PDF document", _EXPORT),
    (rb"\x89PNG|\xff\xd8\xff", "an image", _EXPORT),
    (rb"(\xef\xbb\xbf)?<\?xml.*urn:schemas-microsoft-com:office:spreadsheet", "an Excel workbook in XML", _SAVE),
)


def binary_format(start: bytes) -> tuple[str, str] | None:
    """Return what the file is and how to get a CSV file from it, or None if the file may be text."""
    start = start[:START_BYTES]
    return next(((what, remedy) for pattern, what, remedy in _FORMATS if re.match(pattern, start, re.DOTALL)), None)


def check_is_text(start: bytes, name: str) -> None:
    """Raise `BadInput` if the first bytes of a file belong to a known binary format."""
    if found := binary_format(start):
        raise BadInput(f"{name} is {found[0]}, not a CSV file. {found[1]}")
