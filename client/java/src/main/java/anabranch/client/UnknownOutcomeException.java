package anabranch.client;

import java.util.Optional;

/**
 * The call may have written. Never answer this with a new append: pass the key to {@link Client#retry}.
 *
 * <p>The cause is the failure of the last attempt. It says nothing about the earlier attempt that got no answer.
 */
public sealed class UnknownOutcomeException extends AnabranchException permits ForgottenException {
    private static final long serialVersionUID = 1;

    private final transient RetryKey key;

    UnknownOutcomeException(RetryKey key, RuntimeException last) {
        super("an attempt was not answered; the last failure: " + last.getMessage(), last);
        this.key = key;
    }

    UnknownOutcomeException(String message) {
        super(message, null);
        key = null;
    }

    /** Returns the key of an append. Other calls have none, and are safe to make again. */
    public Optional<RetryKey> retryKey() {
        return Optional.ofNullable(key);
    }
}
