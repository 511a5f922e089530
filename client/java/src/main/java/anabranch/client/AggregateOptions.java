package anabranch.client;

import anabranch.v1.GetAggregateRequest;
import java.util.List;

/** Immutable choice of the parts of an aggregate. Each method returns a changed copy. */
public final class AggregateOptions {
    final GetAggregateRequest request;

    private AggregateOptions(GetAggregateRequest.Builder request) {
        this.request = request.build();
    }

    /** Returns the options for all fields, from all events. */
    public static AggregateOptions defaults() {
        return new AggregateOptions(GetAggregateRequest.newBuilder());
    }

    /** Returns only these parts, such as {@code title}, {@code points[ada]} or {@code items[0..10]}. */
    public AggregateOptions select(String... parts) {
        return new AggregateOptions(request.toBuilder().clearSelect().addAllSelect(List.of(parts)));
    }

    /** Returns each whole map of numbers as a list of so many best entries. */
    public AggregateOptions top(int entries) {
        return new AggregateOptions(request.toBuilder().setTop(entries));
    }

    /** Includes only the final part of the global order. A query or a watch cannot do this. */
    public AggregateOptions finalOnly() {
        return new AggregateOptions(request.toBuilder().setFinal(true));
    }
}
