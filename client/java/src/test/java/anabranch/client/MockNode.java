package anabranch.client;

import anabranch.v1.AppendManyRequest;
import anabranch.v1.AppendManyResponse;
import anabranch.v1.AppendRequest;
import anabranch.v1.AppendResponse;
import anabranch.v1.EventsGrpc;
import anabranch.v1.ReadRequest;
import anabranch.v1.ReadResponse;
import anabranch.v1.Refusal;
import com.google.protobuf.Any;
import io.grpc.Server;
import io.grpc.Status;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.protobuf.StatusProto;
import io.grpc.stub.StreamObserver;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/** Node whose calls wait in queues until a test answers them. */
final class MockNode extends EventsGrpc.EventsImplBase {
    final BlockingQueue<Call<AppendRequest, AppendResponse>> appends = new LinkedBlockingQueue<>();
    final BlockingQueue<Call<AppendManyRequest, AppendManyResponse>> shared = new LinkedBlockingQueue<>();
    final BlockingQueue<Call<ReadRequest, ReadResponse>> reads = new LinkedBlockingQueue<>();
    private Server server;

    record Call<Q, A>(Q request, StreamObserver<A> answers) {
        void answer(A answer) {
            answers.onNext(answer);
            answers.onCompleted();
        }

        void fail(Status status) {
            answers.onError(status.asException());
        }

        void refuse(Status.Code code, Refusal.Builder refusal) {
            answers.onError(StatusProto.toStatusException(status(code, refusal)));
        }
    }

    static com.google.rpc.Status status(Status.Code code, Refusal.Builder refusal) {
        return com.google.rpc.Status.newBuilder().setCode(code.value()).addDetails(Any.pack(refusal.build())).build();
    }

    static <T> T next(BlockingQueue<T> calls) throws InterruptedException {
        T call = calls.poll(30, TimeUnit.SECONDS);
        if (call == null) {
            throw new AssertionError("no call has come");
        }
        return call;
    }

    /** Starts the node, and returns its endpoint. */
    String start() throws IOException {
        server = NettyServerBuilder.forAddress(new InetSocketAddress("127.0.0.1", 0)).addService(this).build().start();
        return "http://127.0.0.1:" + server.getPort();
    }

    void stop() {
        server.shutdownNow();
    }

    @Override
    public void append(AppendRequest request, StreamObserver<AppendResponse> answers) {
        appends.add(new Call<>(request, answers));
    }

    @Override
    public void read(ReadRequest request, StreamObserver<ReadResponse> answers) {
        reads.add(new Call<>(request, answers));
    }

    @Override
    public StreamObserver<AppendManyRequest> appendMany(StreamObserver<AppendManyResponse> answers) {
        return new StreamObserver<>() {
            @Override
            public void onNext(AppendManyRequest request) {
                shared.add(new Call<>(request, answers));
            }

            @Override
            public void onError(Throwable cancelled) {}

            @Override
            public void onCompleted() {}
        };
    }
}
