package anabranch.client;

import anabranch.v1.Refusal;
import io.grpc.Status;

/** Nothing was written. */
public non-sealed class RefusedException extends AnabranchException {
    private static final long serialVersionUID = 1;

    private final Refusal refusal;

    RefusedException(String message, Refusal refusal) {
        super(message, null);
        this.refusal = refusal;
    }

    static RefusedException of(Failure failure) {
        String message = failure.getMessage();
        Refusal refusal = failure.refusal;
        if (refusal.getInvalid().hasWithheld()) {
            return new WithheldException(message, refusal);
        }
        if (refusal.getInvalid().getField().startsWith(TimerRefusedException.PREFIX)) {
            return new TimerRefusedException(refusal.getInvalid().getProblem(), refusal);
        }
        return switch (refusal.getReasonCase()) {
            case WRONG_REVISIONS -> new ConflictException(message, refusal);
            case CONDITION_FAILED -> new ConditionFailedException(message, refusal);
            case INVALID -> new InvalidException(message, refusal);
            case GROUP -> new GroupRefusedException(message, refusal);
            case WRITE_LOST -> new WriteLostException(message, refusal);
            default -> failure.code == Status.Code.NOT_FOUND
                    ? new NoDefinitionException(message, refusal)
                    : new RefusedException(message, refusal);
        };
    }

    /** Returns the node's details, which are empty if it sent none. */
    public Refusal refusal() {
        return refusal;
    }
}
