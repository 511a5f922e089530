package anabranch.client;

import anabranch.v1.Refusal;

/** No node accepted the call in time. The same call may succeed later. */
public final class UnavailableException extends RefusedException {
    private static final long serialVersionUID = 1;

    UnavailableException(String message, Refusal refusal) {
        super(message, refusal);
    }

    long retryAfter() {
        return Integer.toUnsignedLong(refusal().getOverload().getRetryAfterMs()) * Times.MILLISECOND;
    }
}
