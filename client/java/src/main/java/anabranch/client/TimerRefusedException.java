package anabranch.client;

import anabranch.v1.Refusal;

/** A timer cannot be scheduled or cancelled in its present state. */
public final class TimerRefusedException extends InvalidException {
    static final String PREFIX = "timer.";
    private static final long serialVersionUID = 1;

    TimerRefusedException(String message, Refusal refusal) {
        super(message, refusal);
    }

    /** Returns {@code unknown}, {@code waiting}, {@code fired}, {@code cancelled} or {@code dropped}. */
    public String state() {
        return refusal().getInvalid().getField().substring(PREFIX.length());
    }
}
