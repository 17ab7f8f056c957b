"""The documents and the reports, in SQLite. The methods block, and repeating a write changes nothing."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

from .messages import Document

SCHEMA = """
CREATE TABLE IF NOT EXISTS documents (id PRIMARY KEY, status, label, classifier, vendor);
CREATE TABLE IF NOT EXISTS reports (due_s PRIMARY KEY, done, failed);
"""


class Store:
    def __init__(self, path: Path) -> None:
        self._path = path
        with closing(sqlite3.connect(path)) as database:
            database.executescript(SCHEMA)

    def save(self, document: Document) -> None:
        values = (document.id, document.status, document.label, document.classifier, document.vendor)
        self._run("INSERT OR REPLACE INTO documents VALUES (?, ?, ?, ?, ?)", *values)

    def save_report(self, due_s: float) -> None:
        counts = "SELECT ?, total(status = 'done'), total(status = 'failed') FROM documents"
        self._run(f"INSERT OR IGNORE INTO reports {counts}", due_s)

    def documents(self) -> list[Document]:
        return [Document(**row) for row in self._run("SELECT * FROM documents ORDER BY id")]

    def reports(self) -> list[sqlite3.Row]:
        return self._run("SELECT * FROM reports ORDER BY due_s")

    def _run(self, query: str, *values: object) -> list[sqlite3.Row]:
        with closing(sqlite3.connect(self._path, autocommit=True)) as database:
            database.row_factory = sqlite3.Row
            return database.execute(query, values).fetchall()
