package anabranch.client;

import anabranch.v1.Dot;
import com.google.protobuf.ByteString;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;

/**
 * Everything that a client has written and seen.
 *
 * <p>Tokens are opaque, but several tokens in a row are a valid token. The token of an answer covers the tokens of its
 * request, and replaces them. So a session holds one token for each call that ran at the same time. The token of an
 * append also replaces those of earlier appends of its origin, unless they began with a later version of the session.
 */
final class Session {
    /** Most tokens in one request, and the bytes that a node accepts. */
    private static final int TOKENS_MAX = 16;
    private static final int BYTES_MAX = 16 * 1024;
    private static final long PARTIAL = -1;

    private final List<Held> held = new ArrayList<>();
    private long version;
    private long gaveUpAt = System.nanoTime() - Times.FOREVER;
    private CompletableFuture<?> combining = CompletableFuture.completedFuture(null);

    /** Tokens for one request. If they are the whole session, a later version covers an earlier one. */
    record Tokens(List<ByteString> all, long version) {
        static Tokens of(ByteString token) {
            return new Tokens(List.of(token), PARTIAL);
        }

        ByteString joined() {
            return ByteString.copyFrom(all);
        }
    }

    /** Token of the session. With {@code append}, it covers only that version, and the origin up to the append. */
    private record Held(ByteString token, Dot append, long version) {
        boolean covers(Held other) {
            return append != null && other.append != null && version >= other.version
                    && append.getSeq() >= other.append.getSeq() && append.getOrigin().equals(other.append.getOrigin());
        }
    }

    Session(ByteString token) {
        add(token, Tokens.of(ByteString.EMPTY));
    }

    /** Adds the token of an answer, and removes the tokens of its request. */
    void add(ByteString token, Tokens sent) {
        addAppend(token, sent, null);
    }

    /** Does as {@link #add}, for a token that covers only {@code sent}, and one origin up to the append. */
    synchronized void addAppend(ByteString token, Tokens sent, Dot append) {
        var added = new Held(token, sent.version == PARTIAL ? null : append, sent.version);
        if (!token.isEmpty() && held.stream().noneMatch(each -> each.covers(added))) {
            replace(sent, added);
        }
    }

    /** Replaces tokens, although the new one may cover less. */
    synchronized void giveUp(Tokens sent, ByteString rest, boolean hasLost) {
        replace(sent, new Held(rest, null, PARTIAL));
        if (hasLost) {
            gaveUpAt = System.nanoTime();
        }
    }

    synchronized boolean hasGivenUpSince(long moment) {
        return gaveUpAt - moment >= 0;
    }

    private void replace(Tokens sent, Held added) {
        held.removeIf(each -> added.covers(each) || sent.all.contains(each.token) || each.token.equals(added.token));
        if (!added.token.isEmpty()) {
            held.add(added);
        }
        version++;
    }

    /** Returns all tokens, divided among as many requests as they need. There is at least one part. */
    synchronized List<Tokens> parts() {
        List<ByteString> all = held.stream().map(Held::token).toList();
        int longest = all.stream().mapToInt(ByteString::size).max().orElse(1);
        int most = Math.max(2, Math.min(TOKENS_MAX, BYTES_MAX / longest));
        if (all.size() <= most) {
            return List.of(new Tokens(all, version));
        }
        List<Tokens> parts = new ArrayList<>();
        for (int at = 0; at < all.size(); at += most) {
            parts.add(new Tokens(all.subList(at, Math.min(at + most, all.size())), PARTIAL));
        }
        return parts;
    }

    /** Returns the end of the combining of tokens that is in progress, or else starts one. */
    CompletableFuture<?> combining(Supplier<CompletableFuture<?>> start) {
        var turn = new CompletableFuture<Void>();
        CompletableFuture<?> started;
        synchronized (this) {
            if (!combining.isDone()) {
                return combining.copy();
            }
            started = turn.thenCompose(now -> start.get());
            combining = started;
        }
        // The call begins outside the lock, which network threads need.
        turn.complete(null);
        return started.copy();
    }
}
