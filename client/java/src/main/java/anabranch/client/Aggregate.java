package anabranch.client;

import com.google.protobuf.ByteString;

/**
 * State of a stream, computed from its events.
 *
 * @param stream name of the stream
 * @param version version of the definition
 * @param json JSON object with the selected fields
 * @param exists false if the stream has no events, or only deleted ones
 * @param events number of events that the state includes
 * @param badEvents number of those that the definition does not fit: in merged or in ordered fields, whichever are more
 * @param token events that the state includes, for {@link Client#prepare}
 */
public record Aggregate(
        String stream, int version, String json, boolean exists, long events, long badEvents, ByteString token) {
    static Aggregate of(anabranch.v1.Aggregate wire, ByteString token) {
        // One event can be in both counts, so their sum could exceed the number of events.
        long badEvents = Math.max(wire.getBadEvents(), wire.getOrdered().getTentativeBadEvents());
        return new Aggregate(wire.getStream(), wire.getVersion(), wire.getValue().toStringUtf8(), !wire.getAbsent(),
                wire.getEvents(), badEvents, token);
    }
}
