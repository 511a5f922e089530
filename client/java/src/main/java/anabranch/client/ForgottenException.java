package anabranch.client;

/** The events were written long ago or never. The region no longer knows, so there is no key: read the streams. */
public final class ForgottenException extends UnknownOutcomeException {
    private static final long serialVersionUID = 1;

    ForgottenException(String message) {
        super(message);
    }
}
