package anabranch.client;

import anabranch.v1.Refusal;

/** The state of a consumer group does not allow the call. */
public final class GroupRefusedException extends RefusedException {
    private static final long serialVersionUID = 1;

    GroupRefusedException(String message, Refusal refusal) {
        super(message, refusal);
    }

    /** Returns the reason. */
    public Refusal.Group.Why why() {
        return refusal().getGroup().getWhy();
    }
}
