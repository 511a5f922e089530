package anabranch.client;

import anabranch.v1.Query;
import java.util.List;

/** Immutable selection of events by types and tags. Without {@link #matching}, every event of its streams matches. */
public final class EventQuery {
    final Query wire;

    EventQuery(Query wire) {
        this.wire = wire;
    }

    /** Looks in all streams. */
    public static EventQuery all() {
        return new EventQuery(Query.getDefaultInstance());
    }

    /** Looks in one category. */
    public static EventQuery inCategory(String category) {
        return new EventQuery(Query.newBuilder().setCategory(category).build());
    }

    /** Looks in one stream. */
    public static EventQuery inStream(String stream) {
        return new EventQuery(Query.newBuilder().setStream(stream).build());
    }

    /** Adds an alternative: events that have one of the types, and all of the tags. Without types, any type matches. */
    public EventQuery matching(List<String> types, List<String> tags) {
        var item = Query.Item.newBuilder().addAllTypes(types).addAllTags(tags);
        return new EventQuery(wire.toBuilder().addItems(item).build());
    }
}
