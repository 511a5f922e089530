package anabranch.client;

import anabranch.v1.Refusal;

/** The request breaks a rule or a limit. */
public class InvalidException extends RefusedException {
    private static final long serialVersionUID = 1;

    InvalidException(String message, Refusal refusal) {
        super(message, refusal);
    }
}
