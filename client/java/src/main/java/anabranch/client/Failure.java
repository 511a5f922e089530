package anabranch.client;

import anabranch.v1.Refusal;
import com.google.protobuf.Any;
import com.google.protobuf.ByteString;
import com.google.protobuf.InvalidProtocolBufferException;
import io.grpc.Metadata;
import io.grpc.Status;

/** End of one gRPC call. Only {@link Attempts} can tell what it means for a whole request. */
final class Failure extends RuntimeException {
    static final Metadata.Key<byte[]> DETAILS =
            Metadata.Key.of("grpc-status-details-bin", Metadata.BINARY_BYTE_MARSHALLER);
    private static final long serialVersionUID = 1;

    final Status.Code code;
    /** The node's details, which are empty if it sent none. */
    final Refusal refusal;
    /** False only if the request has certainly not left this process. */
    final boolean wasSent;

    Failure(Status status, ByteString details, boolean wasSent) {
        super(describe(status), status.getCause(), false, false);
        this.code = status.getCode();
        this.refusal = unpack(details);
        this.wasSent = wasSent;
    }

    /** Returns the failure of a request that may have reached its node. */
    static Failure unanswered(String message) {
        return new Failure(Status.UNAVAILABLE.withDescription(message), ByteString.EMPTY, true);
    }

    private static String describe(Status status) {
        String text = status.getDescription() == null ? status.getCode().name() : status.getDescription();
        return status.getCause() == null ? text : text + ": " + status.getCause();
    }

    private static Refusal unpack(ByteString details) {
        if (details.isEmpty()) {
            return Refusal.getDefaultInstance();
        }
        try {
            for (Any detail : com.google.rpc.Status.parseFrom(details).getDetailsList()) {
                if (detail.is(Refusal.class)) {
                    return detail.unpack(Refusal.class);
                }
            }
            return Refusal.getDefaultInstance();
        } catch (InvalidProtocolBufferException damaged) {
            return Refusal.getDefaultInstance();
        }
    }
}
