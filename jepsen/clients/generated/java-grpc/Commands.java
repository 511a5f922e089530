import anabranch.v1.AppendRequest;
import anabranch.v1.EventsGrpc;
import anabranch.v1.EventsGrpc.EventsBlockingStub;
import anabranch.v1.NewEvent;
import io.grpc.StatusRuntimeException;
import java.io.IOException;
import java.util.HashMap;
import java.util.Scanner;

/** Answers the commands of ../check.py. */
final class Commands {
    private Commands() {}

    static void obey() throws IOException {
        var clients = new HashMap<String, EventsBlockingStub>();
        for (var words = new Scanner(System.in); words.hasNext();) {
            var command = words.next();
            var address = words.next();
            var stream = words.next();
            var how = words.next();
            if (!clients.containsKey(address)) {
                clients.put(address, EventsGrpc.newBlockingStub(Main.connect(address)));
            }
            var events = clients.get(address);
            if (command.equals("append")) {
                System.out.println(outcome(events, stream, how.equals("id")));
            } else {
                var reader = how.equals("linearizable") ? Main.linearizable(events) : events;
                System.out.println(Main.read(reader, stream).size());
            }
        }
    }

    private static String outcome(EventsBlockingStub events, String stream, boolean hasId) throws IOException {
        var event = NewEvent.newBuilder().setStream(stream).setType("Noted");
        if (hasId) {
            event.setId(Main.newId());
        }
        try {
            return events.append(AppendRequest.newBuilder().addEvents(event).build()).getRepeated() ? "repeated" : "written";
        } catch (StatusRuntimeException error) {
            if (Main.refusalOf(error).hasUnknown()) {
                return "unknown";
            }
            throw error;
        }
    }
}
