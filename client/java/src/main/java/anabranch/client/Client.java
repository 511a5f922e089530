package anabranch.client;

import anabranch.v1.GroupChanged;
import anabranch.v1.GroupsGrpc;
import anabranch.v1.SavepointRequest;
import anabranch.v1.SavepointResponse;
import com.google.protobuf.ByteString;
import io.grpc.Channel;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;

/**
 * Client of a region and its fallback regions. Share one among all threads of a process.
 *
 * <p>A client has a session: it reads what it has written, and never sees an older state than before. Each call tries
 * other nodes and regions until its time-out. A call throws {@link RefusedException} only if it has written nothing,
 * and {@link UnknownOutcomeException} if it may have written.
 *
 * <p>An interrupt or {@link #close} ends a call with {@link CancellationException}, or with
 * {@link UnknownOutcomeException} if it may have written. The thread stays interrupted. A future completes in a thread
 * of the client, in which its callbacks may block. Cancelling the future of a write leaves its outcome unknown.
 */
public final class Client implements AutoCloseable {
    private final Calls calls;
    private final Threads threads;
    private final Appender appender;
    private final Aggregates aggregates;

    Client(Calls calls, Appender appender) {
        this.calls = calls;
        this.appender = appender;
        threads = calls.threads();
        aggregates = new Aggregates(calls);
    }

    /** Begins the settings of a client. */
    public static ClientBuilder builder() {
        return new ClientBuilder();
    }

    /** Writes all events or none, without options. */
    public Appended append(NewEvent... events) {
        return append(List.of(events), AppendOptions.defaults());
    }

    /**
     * Writes all events or none.
     *
     * @throws RefusedException if nothing was written
     * @throws UnknownOutcomeException if the events may have been written; pass its key to {@link #retry}
     * @throws RegionsShortException if the events were written, but in fewer regions than requested
     */
    public Appended append(List<NewEvent> events, AppendOptions options) {
        return threads.blocking(task -> appender.append(task, events, options));
    }

    /** Does as {@link #append(NewEvent...)}, without blocking. */
    public CompletableFuture<Appended> appendAsync(NewEvent... events) {
        return appendAsync(List.of(events), AppendOptions.defaults());
    }

    /** Does as {@link #append(List, AppendOptions)}, without blocking. */
    public CompletableFuture<Appended> appendAsync(List<NewEvent> events, AppendOptions options) {
        return threads.async(task -> appender.append(task, events, options));
    }

    /** Repeats an append whose outcome is unknown. It never writes twice, and never throws {@link RefusedException}. */
    public Appended retry(RetryKey key) {
        return retry(key, false);
    }

    /** Does as {@link #retry}, without blocking. */
    public CompletableFuture<Appended> retryAsync(RetryKey key) {
        return threads.async(task -> appender.retry(task, key, false));
    }

    /**
     * Does as {@link #retry}, but may move to a fallback region, which may write the events again. An append with an
     * expectation moves only if it had {@link AppendOptions#expectElsewhere}.
     */
    public Appended retryElsewhere(RetryKey key) {
        return retry(key, true);
    }

    private Appended retry(RetryKey key, boolean elsewhere) {
        try {
            return threads.blocking(task -> appender.retry(task, key, elsewhere));
        } catch (CancellationException beforeSending) {
            throw new UnknownOutcomeException(key, beforeSending);
        }
    }

    /** Does as {@link #update(Read, AppendOptions, Function)}, for a stream and without options. */
    public Optional<Appended> update(String stream, Function<List<Event>, List<NewEvent>> decide) {
        return update(Read.stream(stream), AppendOptions.defaults(), decide);
    }

    /**
     * Reads a stream or a query, and appends the events that {@code decide} returns for it. If another writer is
     * faster, this begins again, so {@code decide} must have no side effects. It runs in the calling thread.
     *
     * @param read a stream or a query, with no option except {@link Read#upcast}
     * @param options options without an expectation or a condition
     * @return the append, or none if {@code decide} has returned no events
     * @throws ConflictException if other writers were faster until the time-out
     */
    public Optional<Appended> update(Read read, AppendOptions options, Function<List<Event>, List<NewEvent>> decide) {
        var update = new Update(calls, appender, read, options);
        Optional<Appended> result;
        do {
            List<NewEvent> decided = List.copyOf(decide.apply(threads.blocking(update::read)));
            result = threads.blocking(task -> update.append(task, decided));
        } while (result == null);
        return result;
    }

    /** Does as {@link #update(String, Function)}, without blocking. */
    public CompletableFuture<Optional<Appended>> updateAsync(
            String stream, Function<List<Event>, List<NewEvent>> decide) {
        return updateAsync(Read.stream(stream), AppendOptions.defaults(), decide);
    }

    /** Does as {@link #update(Read, AppendOptions, Function)}, but decides in a thread of the client. */
    public CompletableFuture<Optional<Appended>> updateAsync(
            Read read, AppendOptions options, Function<List<Event>, List<NewEvent>> decide) {
        var update = new Update(calls, appender, read, options);
        return threads.async(task -> Task.repeat(() -> update.read(task)
                .thenApplyAsync(decide, threads.pool)
                .thenCompose(decided -> update.append(task, List.copyOf(decided)))));
    }

    /** Returns the existing events one by one. It holds only one batch in memory. */
    public Feed<Event> read(Read read) {
        Task task = threads.begin();
        Reader reader = Reader.reading(calls, task, read);
        return new Feed<>(threads, task, reader::close, () -> reader.next().thenApply(it -> it.map(Batch::events)));
    }

    /** Returns all existing events at once, with their cursor. */
    public History load(Read read) {
        return threads.blocking(task -> Reader.load(calls, task, read));
    }

    /** Does as {@link #load}, without blocking. */
    public CompletableFuture<History> loadAsync(Read read) {
        return threads.async(task -> Reader.load(calls, task, read));
    }

    /** Subscribes to existing and new events. The feed reconnects without a time limit. */
    public Feed<Batch> follow(Read read) {
        Task task = threads.begin();
        Reader reader = Reader.following(calls, task, read);
        return new Feed<>(threads, task, reader::close, () -> reader.next().thenApply(it -> it.map(List::of)));
    }

    /** Saves a cursor under a name, for all regions. It replaces an earlier one of that name. */
    public void save(String name, ByteString cursor) {
        if (cursor.isEmpty()) {
            throw new IllegalArgumentException("the cursor is empty");
        }
        var request = SavepointRequest.newBuilder().setName(name).setCursor(cursor);
        threads.blocking(task -> calls.call(calls.writing(task, null), GroupsGrpc.getSavepointMethod(),
                token -> request.setSessionToken(token).build(), SavepointResponse::getSessionToken));
    }

    /** Returns the cursor that was saved under a name. It throws {@link InvalidException} if there is none. */
    public ByteString savepoint(String name) {
        var request = SavepointRequest.newBuilder().setName(name);
        return threads.blocking(task -> calls.call(calls.reading(task, null), GroupsGrpc.getSavepointMethod(),
                token -> request.setSessionToken(token).build(), SavepointResponse::getSessionToken)).getCursor();
    }

    /** Creates a consumer group. Repeating the call has no effect. */
    public void createGroup(String group, GroupOptions options) {
        var request = options.request.toBuilder().setGroup(group);
        threads.blocking(task -> calls.call(calls.writing(task, null), GroupsGrpc.getCreateMethod(),
                token -> request.setSessionToken(token).build(), GroupChanged::getSessionToken));
    }

    /** Starts a consumer that handles one event at a time. */
    public GroupConsumer consume(String group, GroupConsumer.Handler handler) {
        return consume(group, ConsumerOptions.defaults(), handler);
    }

    /** Starts a consumer of a group. */
    public GroupConsumer consume(String group, ConsumerOptions options, GroupConsumer.Handler handler) {
        var consumer = new GroupConsumer(calls, group, options, Objects.requireNonNull(handler));
        threads.pool.execute(consumer::run);
        return consumer;
    }

    /** Declares the aggregates of a category, in JSON, for all regions. Repeating the call has no effect. */
    public void define(String definition) {
        threads.blocking(task -> aggregates.define(task, definition, false));
    }

    /** Does as {@link #define}, even if stored operations or events stop counting under the new version. */
    public void forceDefine(String definition) {
        threads.blocking(task -> aggregates.define(task, definition, true));
    }

    /**
     * Checks operations on an aggregate, each in JSON, and returns their event. Append the event to apply them.
     *
     * @param observed token of the aggregate that the operations refer to, or empty for all that the region holds
     */
    public NewEvent prepare(String stream, List<String> operations, ByteString observed) {
        return threads.blocking(task -> aggregates.prepare(task, stream, operations, observed));
    }

    /** Applies operations to an aggregate, without options. */
    public Appended operate(String stream, String... operations) {
        return operate(stream, List.of(operations), AppendOptions.defaults());
    }

    /** Prepares operations, each in JSON, and appends their event. It ends as an append does. */
    public Appended operate(String stream, List<String> operations, AppendOptions options) {
        return append(List.of(prepare(stream, operations, ByteString.EMPTY)), options);
    }

    /** Does as {@link #operate(String, String...)}, without blocking. */
    public CompletableFuture<Appended> operateAsync(String stream, String... operations) {
        return operateAsync(stream, List.of(operations), AppendOptions.defaults());
    }

    /** Does as {@link #operate(String, List, AppendOptions)}, without blocking. */
    public CompletableFuture<Appended> operateAsync(String stream, List<String> operations, AppendOptions options) {
        return threads.async(task -> aggregates.prepare(task, stream, operations, ByteString.EMPTY)
                .thenCompose(event -> appender.append(task, List.of(event), options)));
    }

    /** Returns the whole aggregate of a stream, also if the stream has no events. */
    public Aggregate aggregate(String stream) {
        return aggregate(stream, AggregateOptions.defaults());
    }

    /** Returns parts of the aggregate of a stream. */
    public Aggregate aggregate(String stream, AggregateOptions options) {
        return threads.blocking(task -> aggregates.get(task, stream, options));
    }

    /** Does as {@link #aggregate(String)}, without blocking. */
    public CompletableFuture<Aggregate> aggregateAsync(String stream) {
        return aggregateAsync(stream, AggregateOptions.defaults());
    }

    /** Does as {@link #aggregate(String, AggregateOptions)}, without blocking. */
    public CompletableFuture<Aggregate> aggregateAsync(String stream, AggregateOptions options) {
        return threads.async(task -> aggregates.get(task, stream, options));
    }

    /** Returns the whole aggregates of a category that meet all conditions, ordered by stream. */
    public Feed<Aggregate> query(String category, Where... conditions) {
        return query(category, List.of(conditions), AggregateOptions.defaults());
    }

    /** Returns parts of the aggregates of a category that meet all conditions, ordered by stream. */
    public Feed<Aggregate> query(String category, List<Where> conditions, AggregateOptions options) {
        return aggregates.query(category, conditions, options);
    }

    /** Returns the whole aggregate now, and again after changes. The feed reconnects without a time limit. */
    public Feed<Aggregate> watch(String stream) {
        return watch(stream, AggregateOptions.defaults());
    }

    /** Does as {@link #watch(String)}, for parts of the aggregate. */
    public Feed<Aggregate> watch(String stream, AggregateOptions options) {
        return aggregates.watch(stream, options);
    }

    /** Returns a token for everything that this client has written and seen. It is valid in every region. */
    public ByteString sessionToken() {
        return threads.blocking(calls::tokens).joined();
    }

    /** Returns a client with the same connections and its own session, which begins at a token that may be empty. */
    public Client withSession(ByteString token) {
        Calls other = calls.with(new Session(token));
        return new Client(other, appender.with(other));
    }

    /** Returns a client with the same connections and session, whose own region is the named one. */
    public Client inRegion(String name) {
        Calls other = calls.with(calls.regions().basedIn(name));
        return new Client(other, appender.with(other));
    }

    /** Removes lost events from the session, and from a cursor that may be empty. */
    public GivenUp giveUp(ByteString cursor) {
        return threads.blocking(task -> calls.giveUp(task, cursor, false));
    }

    /** Does as {@link #giveUp}, also for events that the region lacks. If those arrive, readers get them again. */
    public GivenUp giveUpMissing(ByteString cursor) {
        return threads.blocking(task -> calls.giveUp(task, cursor, true));
    }

    /** Returns a logged-in channel to a node of the own region, for the stubs. It has no retries and no session. */
    public Channel channel() {
        return calls.regions().own.current.loggedIn(threads.pool);
    }

    /** Ends all calls, connections and threads, also for the clients that share the connections. */
    @Override
    public void close() {
        threads.close();
        calls.regions().all.forEach(region -> region.nodes.forEach(Node::close));
    }
}
