package anabranch.client;

import anabranch.v1.ClusterGrpc;
import anabranch.v1.RegionStatus;
import anabranch.v1.StatusRequest;
import anabranch.v1.StatusResponse;
import io.grpc.Metadata;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/** State of a region, as its leader sees it. If it is unknown, {@code problem} says why. */
record Health(StatusResponse status, String problem) {
    private static final Metadata.Key<String> REGION =
            Metadata.Key.of("anabranch-region", Metadata.ASCII_STRING_MARSHALLER);

    static Health unknown(String problem) {
        return new Health(StatusResponse.getDefaultInstance(), problem);
    }

    /** Asks a node. The result is never a failure. */
    static CompletableFuture<Health> ask(Node node, long limit) {
        var method = ClusterGrpc.getStatusMethod();
        return node.ask(method, StatusRequest.getDefaultInstance(), limit)
                .thenCompose(status -> {
                    if (status.getLeader() == 0 || status.getLeader() == status.getNode()) {
                        return CompletableFuture.completedFuture(status);
                    }
                    // Only the leader knows links and problems. A call that names the region is forwarded to it.
                    var toLeader = new Metadata();
                    toLeader.put(REGION, status.getRegion());
                    return node.ask(method, toLeader, StatusRequest.getDefaultInstance(), limit);
                })
                .thenApply(status -> status.getLeader() == status.getNode()
                        ? new Health(status, "")
                        : unknown("node " + status.getNode() + " reaches no leader of region " + status.getRegion()))
                .exceptionally(error -> unknown(Task.unwrap(error).getMessage()));
    }

    boolean acceptsAppends() {
        return status.getRegionsList().stream()
                .anyMatch(each -> isOwn(each) && each.getPart().equals("member") && !each.getHeld());
    }

    boolean lacksDirectLink() {
        return status.getRegionsList().stream()
                .anyMatch(each -> !isOwn(each) && !each.getPart().equals("sealed") && !each.getLink().equals("direct"));
    }

    List<String> cutOffFrom() {
        return status.getRegionsList().stream()
                .filter(each -> each.getLink().equals("down")).map(RegionStatus::getRegion).sorted().toList();
    }

    private boolean isOwn(RegionStatus region) {
        return region.getRegion().equals(status.getRegion());
    }
}
