package anabranch.client;

import anabranch.v1.Direction;
import anabranch.v1.Filter;
import anabranch.v1.Order;
import anabranch.v1.ReadRequest;
import com.google.protobuf.ByteString;
import java.util.List;

/** Immutable selection of events, for a read or a subscription. Each method returns a changed copy. */
public final class Read {
    final ReadRequest request;
    final boolean hasHealth;

    private Read(ReadRequest.Builder request, boolean hasHealth) {
        this.request = request.build();
        this.hasHealth = hasHealth;
    }

    /** Selects one stream. */
    public static Read stream(String stream) {
        return of(ReadRequest.newBuilder().setStream(stream));
    }

    /** Selects the streams whose names have this part before their first {@code -}. */
    public static Read category(String category) {
        return of(ReadRequest.newBuilder().setCategory(category));
    }

    /** Selects the events that match a query. */
    public static Read query(EventQuery query) {
        return of(ReadRequest.newBuilder().setQuery(query.wire));
    }

    /** Selects all streams. */
    public static Read all() {
        return of(ReadRequest.newBuilder().setAll(ReadRequest.All.getDefaultInstance()));
    }

    /** Keeps only the events of these types. Without types, it keeps all. */
    public Read types(String... types) {
        return with(request.toBuilder().setFilter(Filter.newBuilder().addAllTypes(List.of(types))));
    }

    /** Reads in the order that is the same in all regions. It includes an event only once its place is final. */
    public Read globalOrder() {
        return with(request.toBuilder().setOrder(Order.ORDER_GLOBAL));
    }

    /** Continues after a cursor, which may be from any region. An empty cursor changes nothing. */
    public Read after(ByteString cursor) {
        return cursor.isEmpty() ? this : with(request.toBuilder().setCursor(cursor));
    }

    /** Begins at a revision of the stream. Such a read begins in the client's own region. */
    public Read fromRevision(long revision) {
        if (revision < 0) {
            throw new IllegalArgumentException("a revision must not be negative, but is " + revision);
        }
        return with(request.toBuilder().setRevision(revision));
    }

    /** Leaves out the events that exist when the first batch is wanted. */
    public Read fromEnd() {
        return with(request.toBuilder().setEnd(ReadRequest.End.getDefaultInstance()));
    }

    /** Reads the newest event first. A subscription cannot do this. */
    public Read backwards() {
        return with(request.toBuilder().setDirection(Direction.DIRECTION_BACKWARDS));
    }

    /** Ends after so many events, which must be at least 1. */
    public Read limit(long events) {
        if (events < 1) {
            throw new IllegalArgumentException("a limit must be at least 1, but is " + events);
        }
        return with(request.toBuilder().setMaxEvents(events));
    }

    /** Returns old events in the newest form of their schema. */
    public Read upcast() {
        return with(request.toBuilder().setUpcast(true));
    }

    /**
     * Chooses between {@link WithheldException} and a placeholder, for a payload that the region does not hold. The
     * default is the exception.
     */
    public Read payloadsRequired(boolean required) {
        return with(request.toBuilder().setPayloadsRequired(required));
    }

    /** Lets the batches of a subscription tell if the region is cut off. Empty ones then come while no node answers. */
    public Read withHealth() {
        return new Read(request.toBuilder(), true);
    }

    private static Read of(ReadRequest.Builder request) {
        return new Read(request.setPayloadsRequired(true), false);
    }

    private Read with(ReadRequest.Builder changed) {
        return new Read(changed, hasHealth);
    }
}
