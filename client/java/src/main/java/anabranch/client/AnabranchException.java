package anabranch.client;

/** Error of a call. Its class tells whether the call has written: no, perhaps, or yes. */
public abstract sealed class AnabranchException extends RuntimeException
        permits RefusedException, UnknownOutcomeException, RegionsShortException {
    private static final long serialVersionUID = 1;

    AnabranchException(String message, Throwable cause) {
        super(message, cause);
    }
}
