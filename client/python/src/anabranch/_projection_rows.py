"""The rows that a projection keeps for itself: its cursors and its dead letters. All clients share their form.

The row `NAME` of anabranch_cursors has the cursor in base64, or `>NEW` once the projection NEW has replaced it. The row
`NAME:forgotten` has the cursor in the category `$forgotten`. Every transaction locks the first row before the second.
The row `NAME:gap` exists once retention has deleted events before they were applied.
"""
import base64
from dataclasses import dataclass

from ._dots import Dot, LostEvents
from ._projection_database import Database
from ._types import MARKERS, Event

FORGOTTEN = "$forgotten"
CURSORS = "CREATE TABLE IF NOT EXISTS anabranch_cursors (name TEXT PRIMARY KEY, cursor TEXT NOT NULL)"
DEAD_LETTERS = (
    "CREATE TABLE IF NOT EXISTS anabranch_dead_letters (projection TEXT NOT NULL, dot TEXT NOT NULL,"
    " stream TEXT NOT NULL, revision BIGINT NOT NULL, type TEXT NOT NULL, error TEXT NOT NULL)"
)
_INSERT = "INSERT INTO anabranch_cursors VALUES (?, ?) ON CONFLICT (name)"
_OVERWRITE = f"{_INSERT} DO UPDATE SET cursor = excluded.cursor WHERE substr(anabranch_cursors.cursor, 1, 1) <> '>'"
_ERROR_CHARACTERS_MAX = 1000


@dataclass(frozen=True)
class Place:
    """Cursors of a projection, as they are stored."""

    cursor: str
    forgotten: str | None  # None: it does not follow forgotten subjects

    @property
    def successor(self) -> str | None:
        return self.cursor[1:] if self.cursor.startswith(">") else None


@dataclass(frozen=True)
class Rows:
    """Rows of one projection. The caller begins and ends the transactions."""

    name: str
    forgets: bool = False

    def place(self, db: Database) -> Place | None:
        select = "SELECT cursor FROM anabranch_cursors WHERE name = ?"
        cursor = db.text(select, self.name)
        if cursor is None:
            return None
        return Place(cursor, db.text(select, self._second_name) if self.forgets else None)

    def create(self, db: Database) -> bool:
        """Adds the rows that are missing. Returns true if the projection is new."""
        is_new = db.change(f"{_INSERT} DO NOTHING", self.name, "") == 1
        if self.forgets:
            db.change(f"{_INSERT} DO NOTHING", self._second_name, "")
        return is_new

    def clear(self, db: Database) -> None:
        """Moves the cursors to the start, and deletes the dead letters."""
        if db.change(_OVERWRITE, self.name, "") != 1:
            raise ValueError(f"projection {self.name} was replaced by {self._successor(db)}; rebuild that one")
        db.change("UPDATE anabranch_cursors SET cursor = '' WHERE name = ?", self._second_name)
        db.change("DELETE FROM anabranch_cursors WHERE name = ?", f"{self.name}:gap")
        if db.has_table("anabranch_dead_letters"):
            db.change("DELETE FROM anabranch_dead_letters WHERE projection = ?", self.name)

    def note_gap(self, db: Database) -> None:
        db.change(f"{_INSERT} DO NOTHING", f"{self.name}:gap", "")

    def has_gap(self, db: Database) -> bool:
        return db.text("SELECT cursor FROM anabranch_cursors WHERE name = ?", f"{self.name}:gap") is not None

    def move(self, db: Database, old: Place, new: Place) -> bool:
        """Returns false, and changes nothing, unless both cursors are at `old`."""
        update = "UPDATE anabranch_cursors SET cursor = ? WHERE name = ? AND cursor = ?"
        if db.change(update, new.cursor, self.name, old.cursor) != 1:
            return False
        if self.forgets and db.change(update, new.forgotten, self._second_name, old.forgotten) != 1:
            db.change(update, old.cursor, self.name, new.cursor)
            return False
        return True

    def point_to(self, db: Database, successor: str) -> bool:
        """Marks the projection as replaced. Returns false if `successor` has done so before."""
        if db.change(_OVERWRITE, self.name, f">{successor}") == 1:
            return True
        if (other := self._successor(db)) != successor:
            raise ValueError(f"projection {self.name} was replaced by {other}; let {successor} replace that one")
        return False

    def park(self, db: Database, event: Event, error: BaseException) -> None:
        # A message may quote the payload, and forgetting the subject would not erase it here.
        text = type(error).__name__ if "$subject" in event.metadata else f"{type(error).__name__}: {error}"
        texts = [_storable(each) for each in (event.stream, event.type, text[:_ERROR_CHARACTERS_MAX])]
        insert = (
            "INSERT INTO anabranch_dead_letters (projection, dot, revision, stream, type, error)"
            " VALUES (?, ?, ?, ?, ?, ?)"
        )
        db.change(insert, self.name, dot_text(event), event.revision, *texts)

    def erase_errors(self, db: Database, events: list[Event]) -> None:
        """Empties the errors in the streams that these events delete, because an error may quote its event."""
        deleted = {event.stream for event in events if event.type in MARKERS}
        update = "UPDATE anabranch_dead_letters SET error = '' WHERE projection = ? AND stream = ?"
        for stream in deleted if deleted and db.has_table("anabranch_dead_letters") else ():
            db.change(update, self.name, _storable(stream))

    def unpark(self, db: Database, lost: list[LostEvents]) -> None:
        """Deletes the dead letters of lost events, which would be parked twice if they came back."""
        delete = (
            "DELETE FROM anabranch_dead_letters WHERE projection = ?"
            " AND CASE WHEN substr(dot, 1, ?) = ? THEN CAST(substr(dot, ?) AS BIGINT) END BETWEEN ? AND ?"
        )
        for each in lost if db.has_table("anabranch_dead_letters") else ():
            origin = _origin_text(each)
            db.change(delete, self.name, len(origin), origin, len(origin) + 1, each.first, each.last)

    def dead_letters(self, db: Database) -> int:
        count = "SELECT CAST(count(*) AS TEXT) FROM anabranch_dead_letters WHERE projection = ?"
        return int(db.text(count, self.name) or 0) if db.has_table("anabranch_dead_letters") else 0

    @property
    def _second_name(self) -> str:
        return f"{self.name}:forgotten"

    def _successor(self, db: Database) -> str | None:
        place = self.place(db)
        return place.successor if place else None


def encoded(cursor: bytes | None) -> str:
    return base64.b64encode(cursor or b"").decode()


def decoded(saved: str | None) -> bytes | None:
    return base64.b64decode(saved or "", validate=True) or None


def dot_text(event: Event) -> str:
    """Returns the dot as the command line prints it."""
    assert event.dot, "each event from the store has a dot"
    return f"{_origin_text(event.dot)}{event.dot.seq}"


def _origin_text(of: Dot | LostEvents) -> str:
    return f"{of.region}/{of.incarnation.hex()[:8]}/{of.shard}:"


def _storable(text: str) -> str:
    """Replaces the characters that PostgreSQL or UTF-8 cannot hold."""
    return text.replace("\0", "?").encode(errors="replace").decode()
