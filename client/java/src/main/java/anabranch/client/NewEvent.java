package anabranch.client;

import com.google.protobuf.ByteString;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.time.Instant;
import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;

/**
 * Event to append. Make one with {@link #json} or {@link #of}. Each other method returns a changed copy.
 *
 * @param stream name of the stream
 * @param type type of the event
 * @param payload content of the event
 * @param metadata metadata, which also holds the tags and a timer
 * @param id id by which a region recognises a second append of this event
 */
public record NewEvent(
        String stream, String type, ByteString payload, Map<String, String> metadata, Optional<UUID> id) {
    static final String TAG_PREFIX = "$tag:";
    private static final Map<String, String> JSON = Map.of("content-type", "application/json");

    /** Copies the metadata. */
    public NewEvent {
        metadata = Map.copyOf(metadata);
    }

    /** Returns an event whose payload is this JSON text. */
    public static NewEvent json(String stream, String type, String json) {
        return new NewEvent(stream, type, ByteString.copyFromUtf8(json), JSON, Optional.empty());
    }

    /** Returns an event with any payload. */
    public static NewEvent of(String stream, String type, byte[] payload) {
        return new NewEvent(stream, type, ByteString.copyFrom(payload), Map.of(), Optional.empty());
    }

    /** Cancels a timer. If the timer does not wait, the append throws {@link TimerRefusedException}. */
    public static NewEvent cancelTimer(String stream, String timer) {
        return cancellation(stream, timer, "");
    }

    /** Cancels a timer. The append also succeeds if the timer has ended or is unknown. */
    public static NewEvent cancelTimerIfWaiting(String stream, String timer) {
        if (timer.equals("*")) {
            throw new IllegalArgumentException("* is not the id of a timer; use cancelTimers");
        }
        return cancellation(stream, "*", timer);
    }

    /** Cancels all timers of a stream that wait. Those that the same append schedules stay. */
    public static NewEvent cancelTimers(String stream) {
        return cancellation(stream, "*", "*");
    }

    /** Sets the id. After a restart, pass {@link AppendOptions#firstSentAgo} too. */
    public NewEvent withId(UUID eventId) {
        return new NewEvent(stream, type, payload, metadata, Optional.of(eventId));
    }

    /** Adds metadata. */
    public NewEvent withMetadata(String key, String value) {
        return with(type, Map.of(key, value));
    }

    /** Adds tags, by which queries find the event. They are not encrypted. */
    public NewEvent withTags(String... tags) {
        NewEvent tagged = this;
        for (String tag : tags) {
            tagged = tagged.withMetadata(TAG_PREFIX.concat(tag), "");
        }
        return tagged;
    }

    /** Turns the event into a timer with a delay. The stream needs a home, and can use each timer's id only once. */
    public NewEvent scheduleAfter(String timer, Duration delay) {
        return with("", Map.of("$timer", timer, "$type", type, "$after", Long.toString(Times.millis(delay))));
    }

    /** Turns the event into a timer for a time. If that has passed, the timer fires at once. */
    public NewEvent scheduleAt(String timer, Instant time) {
        long unixMs = time.isAfter(Instant.EPOCH) ? Times.millis(Duration.between(Instant.EPOCH, time)) : 0;
        return with("", Map.of("$timer", timer, "$type", type, "$at", Long.toString(unixMs)));
    }

    anabranch.v1.NewEvent toWire() {
        return anabranch.v1.NewEvent.newBuilder().setStream(stream).setType(type).setPayload(payload)
                .putAllMetadata(metadata).setId(id.map(NewEvent::bytesOf).orElse(ByteString.EMPTY)).build();
    }

    static ByteString bytesOf(UUID id) {
        var bytes = ByteBuffer.allocate(16).putLong(id.getMostSignificantBits()).putLong(id.getLeastSignificantBits());
        return ByteString.copyFrom(bytes.array());
    }

    private static NewEvent cancellation(String stream, String timer, String cancel) {
        return of(stream, "", new byte[0]).with("", Map.of("$timer", timer, "$cancel", cancel));
    }

    private NewEvent with(String newType, Map<String, String> more) {
        var all = new HashMap<>(metadata);
        all.putAll(more);
        return new NewEvent(stream, newType, payload, all, id);
    }
}
