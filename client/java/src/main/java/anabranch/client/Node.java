package anabranch.client;

import com.google.protobuf.ByteString;
import com.google.protobuf.Empty;
import io.grpc.Attributes;
import io.grpc.CallCredentials;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientStreamTracer;
import io.grpc.ConnectivityState;
import io.grpc.Context;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.protobuf.ProtoUtils;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;

/** Connection to one node. It opens with the first call. */
final class Node {
    /** Time between two calls of {@link #tend}. */
    static final long TEND_EVERY = 250 * Times.MILLISECOND;
    private static final long CONNECT_WITHIN = 5 * Times.SECOND;
    /** This call needs no log-in and no disk, so a busy node answers it too. */
    private static final MethodDescriptor<Empty, Empty> HEALTH_CHECK = MethodDescriptor.newBuilder(
                    ProtoUtils.marshaller(Empty.getDefaultInstance()),
                    ProtoUtils.marshaller(Empty.getDefaultInstance()))
            .setType(MethodDescriptor.MethodType.UNARY)
            .setFullMethodName("grpc.health.v1.Health/Check")
            .build();

    final SharedAppends appends;
    /** The node's own answer, or null before it was asked. */
    volatile String region;
    private final ManagedChannel channel;
    private final CallCredentials login;
    private long unconnectedFor;

    /** Receiver of the answers of a call. It runs in a network thread, so it must not block. */
    abstract static class Receiver<A> extends ClientCall.Listener<A> {
        private volatile boolean wasSent;

        /** Takes the end of the call. Its code may be OK. */
        abstract void onEnd(Failure end);

        @Override
        public final void onClose(Status status, Metadata trailers) {
            byte[] details = trailers.get(Failure.DETAILS);
            onEnd(new Failure(status, details == null ? ByteString.EMPTY : ByteString.copyFrom(details), wasSent));
        }
    }

    Node(ManagedChannel channel, CallCredentials login, Threads threads) {
        this.channel = channel;
        this.login = login;
        this.appends = new SharedAppends(this, threads);
    }

    /** Starts a call. Its receiver gets only as many answers as the caller requests. */
    <Q, A> ClientCall<Q, A> start(MethodDescriptor<Q, A> method, Metadata headers, long limit, Receiver<A> receiver) {
        // gRPC creates a stream only on an open connection. Without a stream, the node has seen nothing.
        var tracer = new ClientStreamTracer.Factory() {
            @Override
            public ClientStreamTracer newClientStreamTracer(ClientStreamTracer.StreamInfo info, Metadata sent) {
                return new ClientStreamTracer() {
                    @Override
                    public void streamCreated(Attributes connection, Metadata created) {
                        receiver.wasSent = true;
                    }
                };
            }
        };
        CallOptions options = CallOptions.DEFAULT
                .withCallCredentials(HEALTH_CHECK.equals(method) ? null : login)
                .withStreamTracerFactory(tracer);
        if (limit < Times.FOREVER) {
            options = options.withDeadlineAfter(limit, TimeUnit.NANOSECONDS);
        }
        // The caller may serve a gRPC call of its own, whose end must not cancel a call that others share.
        Context outer = Context.ROOT.attach();
        try {
            ClientCall<Q, A> call = channel.newCall(method, options);
            call.start(receiver, headers);
            return call;
        } finally {
            Context.ROOT.detach(outer);
        }
    }

    <Q, A> CompletableFuture<A> ask(MethodDescriptor<Q, A> method, Q request, long limit) {
        return ask(method, new Metadata(), request, limit);
    }

    /** Returns the only answer of a call, or its {@link Failure}. Failing the future cancels the call. */
    <Q, A> CompletableFuture<A> ask(MethodDescriptor<Q, A> method, Metadata headers, Q request, long limit) {
        var answer = new CompletableFuture<A>();
        ClientCall<Q, A> call = start(method, headers, limit, new Receiver<>() {
            @Override
            public void onMessage(A message) {
                answer.complete(message);
            }

            @Override
            void onEnd(Failure end) {
                answer.completeExceptionally(end);
            }
        });
        call.request(2);
        call.sendMessage(request);
        call.halfClose();
        answer.whenComplete((message, error) -> {
            if (error != null) {
                call.cancel("the answer is no longer needed", null);
            }
        });
        return answer;
    }

    /** Tells if the node answers at all. If it does not, later calls get a new connection. */
    CompletableFuture<Boolean> isAlive(long limit) {
        return ask(HEALTH_CHECK, Empty.getDefaultInstance(), limit).handle((answer, error) -> {
            Status.Code code = error instanceof Failure failure ? failure.code : Status.Code.OK;
            if (code == Status.Code.DEADLINE_EXCEEDED && channel.getState(false) == ConnectivityState.READY) {
                channel.enterIdle();
            }
            return code != Status.Code.DEADLINE_EXCEEDED && code != Status.Code.UNAVAILABLE;
        });
    }

    /** Connects again. gRPC alone would pause for up to two minutes, and would wait for a handshake for ever. */
    void tend() {
        ConnectivityState state = channel.getState(false);
        boolean hasFailed = state == ConnectivityState.TRANSIENT_FAILURE;
        unconnectedFor = hasFailed || state == ConnectivityState.CONNECTING ? unconnectedFor + TEND_EVERY : 0;
        if (unconnectedFor > CONNECT_WITHIN) {
            unconnectedFor = 0;
            channel.enterIdle();
        } else if (hasFailed) {
            channel.resetConnectBackoff();
        }
    }

    /** Returns a channel for the application's stubs, whose observers run in {@code executor}. */
    Channel loggedIn(Executor executor) {
        return new Channel() {
            @Override
            public <Q, A> ClientCall<Q, A> newCall(MethodDescriptor<Q, A> method, CallOptions options) {
                CallOptions own = options.getCredentials() == null ? options.withCallCredentials(login) : options;
                return channel.newCall(method, own.getExecutor() == null ? own.withExecutor(executor) : own);
            }

            @Override
            public String authority() {
                return channel.authority();
            }
        };
    }

    void close() {
        channel.shutdownNow();
    }
}
