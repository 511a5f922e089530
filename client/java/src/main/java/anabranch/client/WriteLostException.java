package anabranch.client;

import anabranch.v1.Refusal;

/** The session or the cursor covers events that are lost for good. {@link Client#giveUp} removes them. */
public final class WriteLostException extends RefusedException {
    private static final long serialVersionUID = 1;

    WriteLostException(String message, Refusal refusal) {
        super(message, refusal);
    }

    /** Returns the lost events. If there are several ranges, this is one of them. */
    public LostEvents lost() {
        return LostEvents.of(refusal().getWriteLost());
    }
}
