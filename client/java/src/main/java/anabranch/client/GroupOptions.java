package anabranch.client;

import anabranch.v1.CreateGroupRequest;
import anabranch.v1.Filter;
import anabranch.v1.GroupSettings;
import anabranch.v1.GroupStart;
import anabranch.v1.ReadRequest;
import com.google.protobuf.ByteString;
import java.time.Duration;
import java.util.List;

/** Immutable settings of a consumer group. Each method returns a changed copy. */
public final class GroupOptions {
    final CreateGroupRequest request;

    private GroupOptions(CreateGroupRequest.Builder request) {
        this.request = request.build();
    }

    /** Returns the settings of a group that gets the events of all streams, from the start. */
    public static GroupOptions defaults() {
        return new GroupOptions(CreateGroupRequest.newBuilder().setSettings(GroupSettings.getDefaultInstance()));
    }

    /** Keeps only the events of one category. */
    public GroupOptions category(String category) {
        return with(settings().setCategory(category));
    }

    /** Keeps only the events of these types. */
    public GroupOptions types(String... types) {
        return with(settings().setFilter(Filter.newBuilder().addAllTypes(List.of(types))));
    }

    /** Lets each region deliver the events that were written there. Otherwise the home delivers all events. */
    public GroupOptions regional() {
        return with(settings().setRegional(true));
    }

    /** Sets the time that a consumer has for an event. The default is 30 s. */
    public GroupOptions ackTimeout(Duration time) {
        return with(settings().setTimeoutMs(Times.wireMillis(time)));
    }

    /** Sets the number of failed attempts after which an event is parked. By default, there is no limit. */
    public GroupOptions attempts(int attempts) {
        return with(settings().setAttempts(attempts));
    }

    /** Names the group's home. The default is the home of the category, or else the region that is asked. */
    public GroupOptions home(String region) {
        return new GroupOptions(request.toBuilder().setHome(region));
    }

    /** Accepts that the group gets the events that lose under a conflict policy. Otherwise such a group is refused. */
    public GroupOptions countLosers() {
        return new GroupOptions(request.toBuilder().setCountLosers(true));
    }

    /** Begins after a cursor. An empty cursor changes nothing. */
    public GroupOptions after(ByteString cursor) {
        return cursor.isEmpty() ? this : from(GroupStart.newBuilder().setCursor(cursor));
    }

    /** Leaves out the events that exist. */
    public GroupOptions fromEnd() {
        return from(GroupStart.newBuilder().setEnd(ReadRequest.End.getDefaultInstance()));
    }

    private GroupOptions from(GroupStart.Builder start) {
        return new GroupOptions(request.toBuilder().setStart(start));
    }

    private GroupSettings.Builder settings() {
        return request.getSettings().toBuilder();
    }

    private GroupOptions with(GroupSettings.Builder settings) {
        return new GroupOptions(request.toBuilder().setSettings(settings));
    }
}
