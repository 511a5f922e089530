package anabranch.client;

import java.util.List;

/** The events were written, but fewer regions than requested hold them so far. Do not append again. */
public final class RegionsShortException extends AnabranchException {
    private static final long serialVersionUID = 1;

    private final transient Appended appended;
    private final transient List<String> missing;

    RegionsShortException(Appended appended, List<String> missing) {
        super(missing.isEmpty()
                ? "written, but so far only in " + appended.regions() + " of the requested regions"
                : "the change is stored and still on its way, but it is not in force yet everywhere; missing: " + missing,
                null);
        this.appended = appended;
        this.missing = List.copyOf(missing);
    }

    /** Returns the regions that have not confirmed a deletion, which needs a second region unasked. */
    public List<String> missing() {
        return missing;
    }

    /** Returns the append. */
    public Appended appended() {
        return appended;
    }
}
