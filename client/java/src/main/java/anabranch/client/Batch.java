package anabranch.client;

import com.google.protobuf.ByteString;
import java.util.List;
import java.util.Optional;

/**
 * Next events of a subscription. About once a second, an idle subscription gets a batch without events.
 *
 * @param events the events, oldest first
 * @param cursor place after the last of them, valid in every region
 * @param caughtUp sign that all existing events were delivered
 * @param blockedBy regions that the global order waits for
 * @param region the client's name for the region that sent the batch
 * @param cutOffFrom with {@link Read#withHealth}, the regions whose events do not arrive
 * @param problem with {@link Read#withHealth}, the reason why no node or no leader answers
 * @param gap a stream in which retention has deleted events before this subscription got them
 */
public record Batch(
        List<Event> events, ByteString cursor, boolean caughtUp, List<String> blockedBy, String region,
        List<String> cutOffFrom, Optional<String> problem, Optional<String> gap) {}
