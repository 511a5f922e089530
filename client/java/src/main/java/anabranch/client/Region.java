package anabranch.client;

import anabranch.v1.Refusal;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/** The nodes of one region. Calls go to the same node until it fails. */
final class Region {
    final String name;
    final List<String> endpoints;
    final List<Node> nodes;
    volatile Node current;
    /** The first region that one of the nodes has named. Only its nodes get writes. */
    private volatile String named;
    private CompletableFuture<Set<Node>> probe;

    Region(String name, List<String> endpoints, List<Node> nodes) {
        this.name = name;
        this.endpoints = endpoints;
        this.nodes = nodes;
        this.current = nodes.get(0);
    }

    /** Returns the next node, and lets later calls begin there. */
    Node leave(Node failed) {
        Node next = nodes.get((nodes.indexOf(failed) + 1) % nodes.size());
        current = next;
        return next;
    }

    /** Takes a node's answer about its region. */
    synchronized void note(Node node, String region) {
        if (named == null) {
            named = region;
        }
        node.region = region;
    }

    /** Keeps a write from a node that has named another region. */
    void check(Node node) {
        if (!node.region.equals(named)) {
            leave(node);
            String problem = "the endpoints lead to the regions " + named + " and " + node.region
                    + ", so a retry could write twice; name nodes of one region, and pass the others to fallbackRegion";
            var invalid = Refusal.Invalid.newBuilder().setField("endpoints").setProblem(problem);
            throw new InvalidException(problem, Refusal.newBuilder().setInvalid(invalid).build());
        }
    }

    /** Returns the nodes that answer. Callers share a probe that is in progress. */
    synchronized CompletableFuture<Set<Node>> probe(long limit) {
        if (probe == null || probe.isDone()) {
            Set<Node> alive = ConcurrentHashMap.newKeySet();
            var asked = nodes.stream().map(node -> node.isAlive(limit).thenApply(does -> does && alive.add(node)));
            probe = CompletableFuture.allOf(asked.toArray(CompletableFuture<?>[]::new)).thenApply(all -> alive);
        }
        return probe;
    }
}
