package anabranch.client;

import anabranch.v1.RecordedEvent;
import anabranch.v1.Refusal;
import com.google.protobuf.ByteString;
import java.nio.ByteBuffer;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.UUID;

/**
 * Event that was read.
 *
 * @param stream name of the stream
 * @param type type of the event, which is {@code $withheld} for a placeholder
 * @param payload content of the event, which is empty if its subject is forgotten
 * @param metadata metadata, with a key {@code $tag:NAME} for each tag
 * @param id id of the event, which is the same in every region
 * @param dot identity of the event, which names the region that wrote it
 * @param time time of the event's HLC timestamp
 * @param revision place in the stream, from 0, in the region that was read
 * @param position place in the order that was read
 */
public record Event(
        String stream, String type, ByteString payload, Map<String, String> metadata, UUID id, Dot dot, Instant time,
        long revision, long position) {
    private static final String WITHHELD = "$withheld";

    static Event of(RecordedEvent wire) {
        ByteBuffer id = wire.getId().asReadOnlyByteBuffer();
        return new Event(wire.getStream(), wire.getType(), wire.getPayload(), wire.getMetadataMap(),
                new UUID(id.getLong(), id.getLong()), Dot.of(wire.getDot()), Instant.ofEpochMilli(wire.getUnixMs()),
                wire.getRevision(), wire.hasGlobalPosition() ? wire.getGlobalPosition() : wire.getPosition());
    }

    /** Returns the payload as text, for a JSON parser. It throws {@link WithheldException} for a placeholder. */
    public String json() {
        List<String> holders = withheldIn();
        if (!holders.isEmpty()) {
            var withheld = Refusal.Withheld.newBuilder().setStream(stream).addAllHolders(holders);
            throw new WithheldException(
                    "this region does not hold the payloads of " + stream + "; ask one of their holders: "
                            + String.join(",", holders),
                    Refusal.newBuilder().setInvalid(Refusal.Invalid.newBuilder().setWithheld(withheld)).build());
        }
        return payload.toStringUtf8();
    }

    /** Returns the tags, sorted. */
    public List<String> tags() {
        return metadata.entrySet().stream()
                .filter(each -> each.getKey().startsWith(NewEvent.TAG_PREFIX) && each.getValue().isEmpty())
                .map(each -> each.getKey().substring(NewEvent.TAG_PREFIX.length())).sorted().toList();
    }

    /** Returns the regions that hold the payload if this event is a placeholder, and otherwise none. */
    public List<String> withheldIn() {
        boolean isPlaceholder = type.equals(WITHHELD) && metadata.containsKey(WITHHELD);
        return isPlaceholder ? List.of(metadata.get(WITHHELD).split(",")) : List.of();
    }
}
