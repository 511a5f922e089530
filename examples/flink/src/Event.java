/** An event of Anabranch. `unixMs` is the time of its stamp. */
public record Event(String stream, String type, byte[] payload, long unixMs) {}
