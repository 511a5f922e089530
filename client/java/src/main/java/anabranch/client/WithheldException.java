package anabranch.client;

import anabranch.v1.Refusal;
import java.util.List;

/** A residency rule keeps the payloads out of this region. */
public final class WithheldException extends RefusedException {
    private static final long serialVersionUID = 1;

    WithheldException(String message, Refusal refusal) {
        super(message, refusal);
    }

    /** Returns the regions that hold the payloads, sorted. */
    public List<String> regions() {
        return List.copyOf(refusal().getInvalid().getWithheld().getHoldersList());
    }
}
