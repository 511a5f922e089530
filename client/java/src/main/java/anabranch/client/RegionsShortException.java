package anabranch.client;

/** The events were written, but fewer regions than requested hold them so far. Do not append again. */
public final class RegionsShortException extends AnabranchException {
    private static final long serialVersionUID = 1;

    private final transient Appended appended;

    RegionsShortException(Appended appended) {
        super("written, but so far only in " + appended.regions() + " of the requested regions", null);
        this.appended = appended;
    }

    /** Returns the append. */
    public Appended appended() {
        return appended;
    }
}
