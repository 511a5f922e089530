package anabranch.client;

import io.grpc.CallCredentials;
import io.grpc.Metadata;
import io.grpc.Status;
import java.util.concurrent.Executor;
import java.util.function.Supplier;

/** The header that logs a call in. Its supplier runs in {@code executor}, because it may block. */
final class Login extends CallCredentials {
    private static final Metadata.Key<String> HEADER =
            Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);

    private final Supplier<String> authorization;
    private final Executor executor;

    Login(Supplier<String> authorization, Executor executor) {
        this.authorization = authorization;
        this.executor = executor;
    }

    @Override
    public void applyRequestMetadata(RequestInfo request, Executor unused, MetadataApplier applier) {
        executor.execute(() -> {
            var headers = new Metadata();
            try {
                headers.put(HEADER, authorization.get());
            } catch (RuntimeException error) {
                applier.fail(Status.UNAUTHENTICATED.withDescription("no token to log in with").withCause(error));
                return;
            }
            applier.apply(headers);
        });
    }
}
