package anabranch.client;

import anabranch.v1.Refusal;

/** The category has no definition of aggregates. */
public final class NoDefinitionException extends RefusedException {
    private static final long serialVersionUID = 1;

    NoDefinitionException(String message, Refusal refusal) {
        super(message, refusal);
    }
}
