"""The tables, the checksums of their rows, and the migration of older databases.

    entries, blocks, holes(place, ...)           place = model << PLACE_BITS | position
    clocks, floors(model, source, time, crc)     a record has the same bytes as in messages
    folds(number, model, list, crc, name)        see replica/folds

The checksum of a row covers everything that the row means. That of an entry covers its record,
position, source and model name. So a flipped bit is found when the state is loaded, whether it is
in a value or in the number that says whose value it is. `models.rows` is the number of updates
that the model had in memory, so a missing row is found, too.
"""

import sqlite3
from pathlib import Path
from zlib import crc32

from scuttled.errors import StorageError
from scuttled.storage.errors import Damaged

SCHEMA = 5  # 3 added blocks, 4 the journal, 5 folds
PLACE_BITS = 43  # for a position: 8.8e12 updates in one model; the 20 above are for models
_PLAUSIBLE = 1000  # no version will have a higher schema soon: a flipped bit has caused it

TABLES = """
CREATE TABLE meta(key TEXT PRIMARY KEY, value, crc INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE models(id INTEGER PRIMARY KEY, name TEXT UNIQUE NOT NULL, type TEXT NOT NULL,
    rows INTEGER NOT NULL, crc INTEGER NOT NULL);
CREATE TABLE sources(id INTEGER PRIMARY KEY, source BLOB UNIQUE NOT NULL);
CREATE TABLE clocks(model INTEGER, source INTEGER, time INTEGER NOT NULL, crc INTEGER NOT NULL,
    PRIMARY KEY(model, source)) WITHOUT ROWID;
CREATE TABLE floors(model INTEGER, source INTEGER, time INTEGER NOT NULL, crc INTEGER NOT NULL,
    PRIMARY KEY(model, source)) WITHOUT ROWID;
CREATE TABLE entries(place INTEGER PRIMARY KEY, source INTEGER NOT NULL, record BLOB NOT NULL,
    crc INTEGER NOT NULL);
"""
BLOCKS = """
CREATE TABLE blocks(place INTEGER PRIMARY KEY, last INTEGER NOT NULL, size INTEGER NOT NULL,
    updates BLOB NOT NULL, crc INTEGER NOT NULL);
CREATE TABLE holes(place INTEGER PRIMARY KEY);
"""
FOLDS = """
CREATE TABLE folds(number INTEGER PRIMARY KEY, model INTEGER NOT NULL, list BLOB NOT NULL,
    crc INTEGER NOT NULL, name BLOB NOT NULL, UNIQUE(model, name));
"""

# ruff: noqa: S608 - the numbers in these statements are ours
_FROM_1 = f"""
BEGIN IMMEDIATE;
ALTER TABLE meta ADD COLUMN crc INTEGER NOT NULL DEFAULT 0;
UPDATE meta SET crc = meta_crc(key, value);
ALTER TABLE models ADD COLUMN rows INTEGER NOT NULL DEFAULT 0;
ALTER TABLE models ADD COLUMN crc INTEGER NOT NULL DEFAULT 0;
UPDATE models SET rows = (SELECT count(*) FROM entries
    WHERE place BETWEEN models.id << {PLACE_BITS} AND (models.id + 1 << {PLACE_BITS}) - 1);
UPDATE models SET crc = model_crc(id, name, type, rows);
ALTER TABLE clocks ADD COLUMN crc INTEGER NOT NULL DEFAULT 0;
UPDATE clocks SET crc = time_crc(time,
    (SELECT source FROM sources WHERE id = clocks.source),
    (SELECT name FROM models WHERE id = clocks.model));
CREATE TABLE floors(model INTEGER, source INTEGER, time INTEGER NOT NULL, crc INTEGER NOT NULL,
    PRIMARY KEY(model, source)) WITHOUT ROWID;
ALTER TABLE entries ADD COLUMN crc INTEGER NOT NULL DEFAULT 0;
UPDATE entries SET crc = entry_crc(record, place & {(1 << PLACE_BITS) - 1},
    (SELECT source FROM sources WHERE id = entries.source),
    (SELECT name FROM models WHERE id = entries.place >> {PLACE_BITS}));
PRAGMA user_version = 2;
COMMIT;
"""


# --- checksums ---


def seed(source: bytes, model: str) -> int:
    """Return the value at which the checksums of a source's rows in a model begin."""
    return crc32(source, crc32(model.encode()))


def entry_crc(record: bytes, position: int, source: bytes, model: str) -> int:
    """Return the checksum of an entry. Loading computes the same value with a known seed."""
    return crc32(record, seed(source, model) ^ position)


def block_crc(updates: bytes, first: int, model: str) -> int:
    """Return the checksum of a block. `updates` includes the sources."""
    return crc32(updates, crc32(model.encode()) ^ first)


def time_crc(time: int, source: bytes, model: str) -> int:
    return crc32(b"%d" % time, seed(source, model))


def model_crc(number: int, name: str, data_type: str, rows: int) -> int:
    return crc32(repr((number, name, data_type, rows)).encode())


def meta_crc(key: str, value: object) -> int:
    return crc32(repr((key, value)).encode())


# --- migration ---


def migrate(db: sqlite3.Connection, path: Path) -> bool:
    """Create the tables if there are none, or migrate them. Returns whether they were created.

    Each step is one transaction. Raises StorageError if the schema is newer than this version.
    """
    version = db.execute("PRAGMA user_version").fetchone()[0]
    if not 0 <= version < _PLAUSIBLE:
        raise Damaged("can't read", path, f"unknown schema version {version}")
    if version > SCHEMA:
        raise StorageError(
            f"{path} has schema version {version} (supported: up to {SCHEMA})",
            hint="run the newer scuttled that wrote it, or use another directory with --data DIR",
        )
    if version == 1:
        for check, arguments in ((entry_crc, 4), (time_crc, 3), (model_crc, 4), (meta_crc, 2)):
            db.create_function(check.__name__, arguments, check, deterministic=True)
        _run(db, _FROM_1)
    if version < SCHEMA:
        tables = TABLES + BLOCKS if version == 0 else BLOCKS if version < 3 else ""
        _run(db, f"BEGIN IMMEDIATE; {tables} {FOLDS} PRAGMA user_version = {SCHEMA}; COMMIT;")
    return bool(version == 0)


def _run(db: sqlite3.Connection, script: str) -> None:
    """Execute a whole script, or nothing of it."""
    try:
        db.executescript(script)
    except BaseException:
        if db.in_transaction:
            db.execute("ROLLBACK")
        raise
