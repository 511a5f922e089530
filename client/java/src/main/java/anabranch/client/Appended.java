package anabranch.client;

import anabranch.v1.AppendResponse;
import anabranch.v1.StreamRevision;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;

/**
 * Append that was acknowledged.
 *
 * @param revisions last revision of each stream that was written
 * @param position regional position of the first event
 * @param regions number of regions that are known to hold the events
 * @param repeated true if an earlier attempt wrote the events
 * @param region the client's name for the region that answered
 * @param inserted ids of the list elements that its operations have inserted
 */
public record Appended(
        Map<String, Long> revisions, long position, int regions, boolean repeated, String region,
        List<String> inserted) {
    static Appended of(AppendResponse wire, String region) {
        Map<String, Long> revisions = wire.getRevisionsList().stream().collect(
                Collectors.toUnmodifiableMap(StreamRevision::getStream, StreamRevision::getLastRevision, Math::max));
        return new Appended(revisions, wire.getPosition(), wire.getRegions(), wire.getRepeated(), region,
                List.copyOf(wire.getInsertedList()));
    }
}
