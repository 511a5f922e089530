package anabranch.client;

import com.google.protobuf.ByteString;

/**
 * Identity of an event.
 *
 * @param region region that wrote the event
 * @param incarnation incarnation of the region, which is new after a rebuild
 * @param shard shard that wrote the event
 * @param seq number among the events of that shard, from 1
 */
public record Dot(String region, ByteString incarnation, int shard, long seq) {
    static Dot of(anabranch.v1.Dot wire) {
        var origin = wire.getOrigin();
        return new Dot(origin.getRegion(), origin.getIncarnation(), origin.getShard(), wire.getSeq());
    }
}
