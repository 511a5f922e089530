package anabranch.client;

import anabranch.v1.GiveUpResponse;
import com.google.protobuf.ByteString;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;

/**
 * Result of {@link Client#giveUp}. Undo the lost events, and store the new cursor in the same transaction.
 *
 * @param cursor the given cursor without the lost events
 * @param lost events that the session or the cursor had covered
 */
public record GivenUp(ByteString cursor, List<LostEvents> lost) {
    GivenUp and(GiveUpResponse answer) {
        // Several requests may name the same first event, each with its own last one.
        Map<Dot, LostEvents> longest = new LinkedHashMap<>();
        Stream.concat(lost.stream(), answer.getLostList().stream().map(LostEvents::of)).forEach(
                each -> longest.merge(each.first(), each, (a, b) -> a.last() > b.last() ? a : b));
        return new GivenUp(answer.getCursor(), List.copyOf(longest.values()));
    }
}
