package anabranch.client;

import com.google.protobuf.ByteString;
import java.util.List;

/**
 * Result of {@link Client#load}.
 *
 * @param events the events, in the order of the read
 * @param cursor place after the events, for a condition or a later read. A backward read has one only if it begins at
 *     the end, in regional order. That cursor covers all events that existed then.
 */
public record History(List<Event> events, ByteString cursor) {
    /** Copies the list. */
    public History {
        events = List.copyOf(events);
    }
}
