package anabranch.client;

import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;

/** The regions of a client. Calls that may move begin in the present one, and all others in the own one. */
final class Regions {
    final List<Region> all;
    final Region own;
    /** Time for which a region may fail before calls leave it. */
    final long patience;
    /** True while the client finds out if it can return to its own region. */
    final AtomicBoolean isChecking = new AtomicBoolean();
    private final AtomicReference<Region> present;

    Regions(List<Region> all, Region own, long patience) {
        this.all = all;
        this.own = own;
        this.patience = patience;
        this.present = new AtomicReference<>(own);
    }

    Region present() {
        return present.get();
    }

    boolean isAway() {
        return present() != own;
    }

    Region after(Region region) {
        return all.get((all.indexOf(region) + 1) % all.size());
    }

    /** Lets calls begin in another region, unless they have left the failed one before. */
    void leave(Region failed, Region to) {
        present.compareAndSet(failed, to);
    }

    void returnToOwn() {
        present.set(own);
    }

    Regions basedIn(String name) {
        Region named = all.stream().filter(each -> each.name.equals(name)).findAny()
                .orElseThrow(() -> new IllegalArgumentException("this client has no region " + name));
        return new Regions(all, named, patience);
    }
}
