package anabranch.client;

import com.google.protobuf.ByteString;
import io.grpc.CallCredentials;
import io.grpc.ChannelCredentials;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.TlsChannelCredentials;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Base64;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;

/** Settings of a {@link Client}. Only {@link #region} is required. */
public final class ClientBuilder {
    private static final int ANSWER_BYTES_MAX = 64 << 20;

    private final Map<String, List<String>> fallbacks = new LinkedHashMap<>();
    private String own;
    private List<String> ownEndpoints;
    private TlsChannelCredentials.Builder tls;
    private Supplier<String> authorization;
    private long timeout = 10 * Times.SECOND;
    private long attemptTimeout = 4 * Times.SECOND;
    private long patience = 3 * Times.SECOND;

    ClientBuilder() {}

    /** Names the client's own region, and one or more of its nodes, such as {@code http://127.0.0.1:7101}. */
    public ClientBuilder region(String name, String... endpoints) {
        own = Objects.requireNonNull(name);
        ownEndpoints = List.of(endpoints);
        return this;
    }

    /** Adds a region for the time in which the own region fails. Calls try such regions in this order. */
    public ClientBuilder fallbackRegion(String name, String... endpoints) {
        fallbacks.put(Objects.requireNonNull(name), List.of(endpoints));
        return this;
    }

    /** Reads the CA of the nodes' certificates from a PEM file. By default, the trust store of Java applies. */
    public ClientBuilder trust(Path ca) {
        try {
            tls().trustManager(ca.toFile());
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
        return this;
    }

    /** Reads the client's certificate and its key from PEM files. The key must be in PKCS #8. */
    public ClientBuilder certificate(Path certificate, Path key) {
        try {
            tls().keyManager(certificate.toFile(), key.toFile());
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
        return this;
    }

    /** Logs in as a built-in user. This needs https. */
    public ClientBuilder password(String user, String password) {
        byte[] both = String.join(":", List.of(user, password)).getBytes(StandardCharsets.UTF_8);
        String value = "Basic " + Base64.getEncoder().encodeToString(both);
        authorization = () -> value;
        return this;
    }

    /** Logs in with a JWT, over https. Each call asks the supplier, which should renew the token in time. */
    public ClientBuilder token(Supplier<String> newest) {
        Objects.requireNonNull(newest);
        authorization = () -> "Bearer " + newest.get().strip();
        return this;
    }

    /** Sets the time after which a call begins no new attempt. The default is 10 s. */
    public ClientBuilder timeout(Duration time) {
        timeout = Math.max(1, Times.nanos(time));
        return this;
    }

    /** Sets the time after which a call tries the next node. The default is 4 s. */
    public ClientBuilder attemptTimeout(Duration time) {
        attemptTimeout = Math.max(1, Times.nanos(time));
        return this;
    }

    /** Sets the time for which a region that accepts connections may fail before calls leave it. The default is 3 s. */
    public ClientBuilder regionPatience(Duration time) {
        patience = Times.nanos(time);
        return this;
    }

    /** Returns the client. It connects with its first call. */
    public Client build() {
        if (own == null || fallbacks.containsKey(own)) {
            throw new IllegalStateException("a client needs its own region, which must not be a fallback region");
        }
        Map<String, List<String>> named = new LinkedHashMap<>(Map.of(own, ownEndpoints));
        named.putAll(fallbacks);
        named.forEach(this::check);
        var threads = new Threads();
        CallCredentials login = authorization == null ? null : new Login(authorization, threads.pool);
        List<Region> all = new ArrayList<>();
        named.forEach((name, endpoints) -> all.add(new Region(name, endpoints, endpoints.stream()
                .map(each -> new Node(channel(URI.create(each)), login, threads)).toList())));
        threads.timer.scheduleWithFixedDelay(() -> all.forEach(region -> region.nodes.forEach(Node::tend)),
                Node.TEND_EVERY, Node.TEND_EVERY, TimeUnit.NANOSECONDS);
        var session = new Session(ByteString.EMPTY);
        var calls = new Calls(threads, new Regions(all, all.get(0), patience), session, timeout, attemptTimeout, false);
        return new Client(calls, new Appender(calls));
    }

    private TlsChannelCredentials.Builder tls() {
        tls = tls == null ? TlsChannelCredentials.newBuilder() : tls;
        return tls;
    }

    private void check(String region, List<String> endpoints) {
        if (endpoints.isEmpty()) {
            throw new IllegalArgumentException("the region " + region + " needs at least one endpoint");
        }
        for (String each : endpoints) {
            boolean isPlain = each.startsWith("http://") && tls == null && authorization == null;
            if (!isPlain && !each.startsWith("https://")) {
                throw new IllegalArgumentException(
                        each + " must begin with https://, or with http:// if there is no TLS and no log-in");
            }
        }
    }

    private ManagedChannel channel(URI endpoint) {
        ChannelCredentials credentials = InsecureChannelCredentials.create();
        if (endpoint.getScheme().equals("https")) {
            credentials = tls == null ? TlsChannelCredentials.create() : tls.build();
        }
        // gRPC's own retries would send an append again without its age, and would hide an attempt without an answer.
        return Grpc.newChannelBuilder("dns:///" + endpoint.getAuthority(), credentials)
                .disableRetry()
                .disableServiceConfigLookUp()
                .directExecutor()
                .maxInboundMessageSize(ANSWER_BYTES_MAX)
                .keepAliveTime(10, TimeUnit.SECONDS)
                .keepAliveTimeout(5, TimeUnit.SECONDS)
                .build();
    }
}
