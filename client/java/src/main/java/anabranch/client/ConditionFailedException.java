package anabranch.client;

import anabranch.v1.Refusal;

/** An event after the cursor matches the query of the condition. The refusal names that event. */
public final class ConditionFailedException extends ConflictException {
    private static final long serialVersionUID = 1;

    ConditionFailedException(String message, Refusal refusal) {
        super(message, refusal);
    }
}
