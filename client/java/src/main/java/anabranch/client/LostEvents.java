package anabranch.client;

import anabranch.v1.Refusal;

/**
 * Consecutive lost events of one shard of a region.
 *
 * @param first first lost event
 * @param last number of the last one, which is included
 */
public record LostEvents(Dot first, long last) {
    static LostEvents of(Refusal.WriteLost wire) {
        return new LostEvents(Dot.of(wire.getFirst()), wire.getLast());
    }

    /** Tells if an event is among these. */
    public boolean contains(Dot dot) {
        return first.equals(new Dot(dot.region(), dot.incarnation(), dot.shard(), first.seq()))
                && Long.compareUnsigned(first.seq(), dot.seq()) <= 0 && Long.compareUnsigned(dot.seq(), last) <= 0;
    }
}
