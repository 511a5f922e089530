// The rows that a projection keeps for itself: its cursors and its dead letters. All clients share their form.
//
// The row `NAME` of anabranch_cursors has the cursor in base64, or `>NEW` once the projection NEW has replaced it. The row
// `NAME:forgotten` has the cursor in the category `$forgotten`. Every transaction locks the first row before the second.
import type { Database, Steps } from "./database.js";
import type { Dot, Event, LostEvents } from "./types.js";

export const FORGOTTEN = "$forgotten";
export const CURSORS = "CREATE TABLE IF NOT EXISTS anabranch_cursors (name TEXT PRIMARY KEY, cursor TEXT NOT NULL)";
export const DEAD_LETTERS =
  "CREATE TABLE IF NOT EXISTS anabranch_dead_letters (projection TEXT NOT NULL, dot TEXT NOT NULL," +
  " stream TEXT NOT NULL, revision BIGINT NOT NULL, type TEXT NOT NULL, error TEXT NOT NULL)";
const INSERT = "INSERT INTO anabranch_cursors VALUES (?, ?) ON CONFLICT (name)";
const OVERWRITE = `${INSERT} DO UPDATE SET cursor = excluded.cursor WHERE substr(anabranch_cursors.cursor, 1, 1) <> '>'`;
const ERROR_CHARACTERS_MAX = 1000;

/** Cursors of a projection, as they are stored. */
export interface Place {
  cursor: string;
  /** Absent if it does not follow forgotten subjects. */
  forgotten?: string;
}

export function successorOf(place: Place | undefined): string | undefined {
  return place?.cursor.startsWith(">") ? place.cursor.slice(1) : undefined;
}

/** Rows of one projection. The caller begins and ends the transactions. */
export class Rows {
  private readonly secondName: string;

  constructor(readonly name: string, readonly forgets = false) {
    this.secondName = `${name}:forgotten`;
  }

  *place(db: Database): Steps<Place | undefined> {
    const select = "SELECT cursor FROM anabranch_cursors WHERE name = ?";
    const cursor = yield* db.text(select, this.name);
    if (cursor === undefined) return undefined;
    return { cursor, forgotten: this.forgets ? yield* db.text(select, this.secondName) : undefined };
  }

  /** Adds the rows that are missing. Returns true if the projection is new. */
  *create(db: Database): Steps<boolean> {
    const isNew = (yield* db.change(`${INSERT} DO NOTHING`, this.name, "")) === 1;
    if (this.forgets) yield* db.change(`${INSERT} DO NOTHING`, this.secondName, "");
    return isNew;
  }

  /** Moves the cursors to the start, and deletes the dead letters. */
  *clear(db: Database): Steps {
    if ((yield* db.change(OVERWRITE, this.name, "")) !== 1) {
      throw new Error(`projection ${this.name} was replaced by ${successorOf(yield* this.place(db))}; rebuild that one`);
    }
    yield* db.change("UPDATE anabranch_cursors SET cursor = '' WHERE name = ?", this.secondName);
    yield* db.change("DELETE FROM anabranch_cursors WHERE name = ?", `${this.name}:gap`);
    if (yield* db.hasTable("anabranch_dead_letters")) {
      yield* db.change("DELETE FROM anabranch_dead_letters WHERE projection = ?", this.name);
    }
  }

  /** Records that retention has deleted events before they were applied. */
  *noteGap(db: Database): Steps {
    yield* db.change(`${INSERT} DO NOTHING`, `${this.name}:gap`, "");
  }

  *hasGap(db: Database): Steps<boolean> {
    return (yield* db.text("SELECT cursor FROM anabranch_cursors WHERE name = ?", `${this.name}:gap`)) !== undefined;
  }

  /** Returns false, and changes nothing, unless both cursors are at `old`. */
  *move(db: Database, old: Place, place: Place): Steps<boolean> {
    const update = "UPDATE anabranch_cursors SET cursor = ? WHERE name = ? AND cursor = ?";
    if ((yield* db.change(update, place.cursor, this.name, old.cursor)) !== 1) return false;
    if (this.forgets && (yield* db.change(update, place.forgotten!, this.secondName, old.forgotten!)) !== 1) {
      yield* db.change(update, old.cursor, this.name, place.cursor);
      return false;
    }
    return true;
  }

  /** Marks the projection as replaced. Returns false if `successor` has done so before. */
  *pointTo(db: Database, successor: string): Steps<boolean> {
    if ((yield* db.change(OVERWRITE, this.name, `>${successor}`)) === 1) return true;
    const other = successorOf(yield* this.place(db));
    if (other !== successor) throw new Error(`projection ${this.name} was replaced by ${other}; let ${successor} replace that one`);
    return false;
  }

  *park(db: Database, event: Event, error: unknown): Steps {
    // A message may quote the payload, and forgetting the subject would not erase it here.
    const text = "$subject" in event.metadata ? kindOf(error) : `${kindOf(error)}: ${Object(error).message ?? error}`;
    // PostgreSQL cannot hold the character 0.
    const texts = [event.stream, event.type, text.slice(0, ERROR_CHARACTERS_MAX)].map((each) => each.replaceAll("\0", "?"));
    const insert = "INSERT INTO anabranch_dead_letters (projection, dot, revision, stream, type, error) VALUES (?, ?, ?, ?, ?, ?)";
    yield* db.change(insert, this.name, dotText(event.dot!), event.revision, ...texts);
  }

  /** Empties the errors in the streams that these events delete, because an error may quote its event. */
  *eraseErrors(db: Database, events: Event[]): Steps {
    const markers = events.filter(({ type }) => type === "$stream-deleted" || type === "$stream-tombstoned");
    const update = "UPDATE anabranch_dead_letters SET error = '' WHERE projection = ? AND stream = ?";
    for (const { stream } of markers.length > 0 && (yield* db.hasTable("anabranch_dead_letters")) ? markers : []) {
      yield* db.change(update, this.name, stream);
    }
  }

  /** Deletes the dead letters of lost events, which would be parked twice if they came back. */
  *unpark(db: Database, lost: LostEvents[]): Steps {
    const remove =
      "DELETE FROM anabranch_dead_letters WHERE projection = ?" +
      " AND CASE WHEN substr(dot, 1, ?) = ? THEN CAST(substr(dot, ?) AS BIGINT) END BETWEEN ? AND ?";
    for (const each of (yield* db.hasTable("anabranch_dead_letters")) ? lost : []) {
      const origin = originText(each);
      yield* db.change(remove, this.name, origin.length, origin, origin.length + 1, each.first, each.last);
    }
  }

  *deadLetters(db: Database): Steps<number> {
    const count = "SELECT CAST(count(*) AS TEXT) FROM anabranch_dead_letters WHERE projection = ?";
    return (yield* db.hasTable("anabranch_dead_letters")) ? Number(yield* db.text(count, this.name)) : 0;
  }
}

export function encoded(cursor: Uint8Array | undefined): string {
  return Buffer.from(cursor ?? []).toString("base64");
}

export function decoded(saved = ""): Buffer {
  const cursor = Buffer.from(saved, "base64");
  if (cursor.toString("base64") !== saved) throw new Error("the saved cursor is damaged; rebuild the projection");
  return cursor;
}

/** Returns the name of an error's class. */
export function kindOf(error: unknown): string {
  return Object(error).constructor?.name ?? "Object";
}

/** Returns the dot as the command line prints it. */
export function dotText(dot: Dot): string {
  return `${originText(dot)}${dot.seq}`;
}

function originText({ region, incarnation, shard }: Dot | LostEvents): string {
  return `${region}/${incarnation.slice(0, 8)}/${shard}:`;
}
