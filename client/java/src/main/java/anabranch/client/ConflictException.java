package anabranch.client;

import anabranch.v1.Refusal;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.OptionalLong;

/** An expectation does not hold. Read again, and decide again. */
public class ConflictException extends RefusedException {
    private static final long serialVersionUID = 1;

    ConflictException(String message, Refusal refusal) {
        super(message, refusal);
    }

    /** Returns the last revision of each stream that is not as expected. A stream without events has none. */
    public Map<String, OptionalLong> actual() {
        Map<String, OptionalLong> actual = new LinkedHashMap<>();
        refusal().getWrongRevisions().getFoundList().forEach(each -> actual.put(each.getExpectation().getStream(),
                each.hasActual() ? OptionalLong.of(each.getActual()) : OptionalLong.empty()));
        return actual;
    }
}
