"""The known differences. Each is a row of a table in the manual, and a switch in the models."""

from enum import Enum

from harness.paths import REPOSITORY

MANUAL = REPOSITORY / "docs/build/streams.md"
HEADING = "Differences from Kafka Streams"


class Row(Enum):
    SOURCE_TIME = "whose time makes a record late"
    JUMP = "one record far ahead"
    CLOCK = "quiet input"
    LATE_COUNT = "the count of late records"
    EPOCH = "windows that begin before 1970"
    ORDER = "the order within a window"
    SESSION_GAP = "a session's gap and end"
    SESSION_REOPENS = "a record that extends a closed session"
    SESSION_LATE = "an old record near an open session"
    SESSION_EARLY = "early results of sessions"
    JOIN_LATE = "old records in a join"
    LOOKUP_TIME = "a table that is ahead of a lookup"
    LOOKUP_CORRECTS = "a table that is behind a lookup"
    TABLE_ORDER = "a table's records out of order"
    EMPTY_GROUP = "a group without rows"
    NO_FOREIGN_KEY = "a row without a foreign key"
    TOMBSTONE = "a tombstone in a stream"
    NO_KEY = "a record without a key"
    TIMESTAMP = "timestamps of sums"
    HEADERS = "headers of results"


def documented() -> set[str]:
    """Returns the first cells of the manual's table."""
    section = MANUAL.read_text().partition(f"## {HEADING}\n")[2].partition("\n#")[0]
    rows = [line.split("|")[1].strip() for line in section.splitlines() if line.startswith("|")]
    return set(rows[2:])
