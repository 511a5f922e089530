// Reads the fields of a protobuf message.

const [VARINT, FIXED_64, DELIMITED, FIXED_32] = [0, 1, 2, 5];
const DIGITS = Buffer.from("0123456789abcdef");
/** Place of each byte's two digits in the text of a UUID. */
const UUID_PLACES = [0, 2, 4, 6, 9, 11, 14, 16, 19, 21, 24, 26, 28, 30, 32, 34];
const uuidText = Buffer.alloc(36, "-");

/** After `field`, call one method for the value. All throw a `RangeError` if the message is damaged. */
export class Reader {
  private at = 0;
  private wireType = VARINT;

  constructor(private readonly message: Buffer) {}

  isBefore(end: number): boolean {
    return this.at < end;
  }

  /** Returns the number of the next field. */
  field(): number {
    const tag = this.number();
    this.wireType = tag & 7;
    return tag >>> 3;
  }

  /** Reads an unsigned number. It is exact up to 2^53. */
  number(): number {
    let value = 0;
    for (let factor = 1; this.at < this.message.length; factor *= 128) {
      const byte = this.message[this.at++];
      value += (byte & 127) * factor;
      if (byte < 128) return value;
    }
    throw new RangeError("the message ends within a number");
  }

  /** Reads a length, and returns the end of its value. The fields of a nested message come next. */
  end(): number {
    const length = this.number();
    if (this.at + length > this.message.length) throw new RangeError("the message ends within a field");
    return this.at + length;
  }

  /** Reads bytes, which share their memory with the message. */
  bytes(): Buffer {
    const start = this.pass();
    return this.message.subarray(start, this.at);
  }

  /** Reads a string. It is faster if the result is `likely`. */
  text(likely = ""): string {
    const start = this.pass();
    let isSame = likely.length === this.at - start;
    for (let nth = 0; isSame && nth < likely.length; nth++) {
      const byte = this.message[start + nth];
      isSame = byte < 128 && byte === likely.charCodeAt(nth);
    }
    return isSame ? likely : this.message.toString("utf8", start, this.at);
  }

  /** Reads bytes as hexadecimal digits. It is faster if the result is `likely`. */
  hex(likely: string): string {
    const start = this.pass();
    let isSame = likely.length === 2 * (this.at - start);
    for (let nth = 0; isSame && nth < likely.length; nth += 2) {
      const byte = this.message[start + (nth >> 1)];
      isSame = DIGITS[byte >> 4] === likely.charCodeAt(nth) && DIGITS[byte & 15] === likely.charCodeAt(nth + 1);
    }
    return isSame ? likely : this.message.toString("hex", start, this.at);
  }

  /** Reads 16 bytes as the text of a UUID. */
  uuid(): string {
    const start = this.pass();
    if (this.at - start !== UUID_PLACES.length) throw new RangeError(`a UUID has 16 bytes, not ${this.at - start}`);
    for (let nth = 0; nth < UUID_PLACES.length; nth++) {
      const byte = this.message[start + nth];
      uuidText[UUID_PLACES[nth]] = DIGITS[byte >> 4];
      uuidText[UUID_PLACES[nth] + 1] = DIGITS[byte & 15];
    }
    return uuidText.toString("latin1");
  }

  /** Passes a value of any type. */
  skip(): void {
    if (this.wireType === VARINT) this.number();
    else if (this.wireType === DELIMITED) this.pass();
    else if (this.wireType === FIXED_64) this.at += 8;
    else if (this.wireType === FIXED_32) this.at += 4;
    else throw new RangeError(`a field has the unknown wire type ${this.wireType}`);
  }

  /** Passes a value that has a length, and returns its start. */
  private pass(): number {
    const end = this.end();
    const start = this.at;
    this.at = end;
    return start;
  }
}
