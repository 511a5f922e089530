package anabranch.client;

import anabranch.v1.AppendRequest;
import java.util.List;

/** Append with its producer and sequence, for {@link Client#retry}. It is valid only in this process. */
public final class RetryKey {
    final AppendRequest request;
    final long began;
    /** True if the append has an expectation that another region must not check. */
    final boolean isPinned;
    /** Nodes of the region that may have written. */
    final List<String> endpoints;

    RetryKey(AppendRequest request, long began, boolean isPinned, List<String> endpoints) {
        this.request = request;
        this.began = began;
        this.isPinned = isPinned;
        this.endpoints = endpoints;
    }
}
