import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.URI;
import java.util.List;
import org.apache.flink.connector.base.source.reader.RecordsBySplits;
import org.apache.flink.connector.base.source.reader.RecordsWithSplitIds;
import org.apache.flink.connector.base.source.reader.splitreader.SplitReader;
import org.apache.flink.connector.base.source.reader.splitreader.SplitsChange;

/** The part of {@link AnabranchSource} that talks to the nodes. Field numbers are those of `events.proto`. */
final class Fetcher implements SplitReader<Fetcher.Batch, AnabranchSource.Cursor> {
    private static final int HEARTBEAT_MS = 250;

    private final String category;
    private final List<String> endpoints;
    private AnabranchSource.Cursor cursor;
    private int endpoint;
    private GrpcCall call;

    /** Events, and the cursor to continue after them. A heartbeat has no events. */
    record Batch(List<Event> events, AnabranchSource.Cursor cursor) {}

    Fetcher(String category, List<String> endpoints) {
        this.category = category;
        this.endpoints = endpoints;
    }

    @Override
    public void handleSplitsChanges(SplitsChange<AnabranchSource.Cursor> change) {
        cursor = change.splits().get(0);
    }

    /** Returns the next batch. If a node fails, the next node continues at the cursor. If all fail, the task fails. */
    @Override
    public RecordsWithSplitIds<Batch> fetch() throws IOException {
        var failure = new IOException("no node serves the category " + category);
        for (int tried = 0; tried < endpoints.size(); tried++) {
            try {
                var records = new RecordsBySplits.Builder<Batch>();
                records.add(cursor, read());
                return records.build();
            } catch (IOException error) {
                failure.addSuppressed(new IOException(endpoints.get(endpoint), error));
                close();
                endpoint = (endpoint + 1) % endpoints.size();
            }
        }
        throw failure;
    }

    private Batch read() throws IOException {
        if (call == null) {
            call = new GrpcCall(URI.create(endpoints.get(endpoint) + "/anabranch.v1.Events/Read"), request());
        }
        var response = new Proto(call.next());
        var events = new Proto(response.bytes(1)).repeated(1).stream().map(Fetcher::event).toList();
        cursor = new AnabranchSource.Cursor(response.bytes(5));
        return new Batch(events, cursor);
    }

    private byte[] request() {
        var target = Proto.bytes(2, category.getBytes(UTF_8));
        var from = cursor.bytes().length == 0 ? new byte[0] : Proto.bytes(10, cursor.bytes());
        var follow = Proto.number(13, 1);
        return Proto.join(target, from, follow, Proto.number(17, HEARTBEAT_MS));
    }

    private static Event event(byte[] bytes) {
        var recorded = new Proto(bytes);
        return new Event(recorded.text(3), recorded.text(4), recorded.bytes(6), recorded.number(8));
    }

    /** Does nothing, because `fetch` returns at the next heartbeat. */
    @Override
    public void wakeUp() {}

    @Override
    public void close() {
        if (call != null) {
            call.close();
            call = null;
        }
    }
}
