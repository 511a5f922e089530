package anabranch.client;

import java.util.Collections;
import java.util.Iterator;
import java.util.List;
import java.util.NoSuchElementException;
import java.util.Optional;
import java.util.Spliterator;
import java.util.Spliterators;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;

/**
 * Results that arrive over time. The call begins when the first result is wanted, and survives the loss of a node.
 *
 * <p>One thread iterates over a feed, once. Any thread may close it. Close a feed that you leave before its end.
 * After an error or an interrupt, a feed keeps throwing that error, so it never seems complete when it is not.
 *
 * @param <T> type of the results
 */
public final class Feed<T> implements Iterable<T>, Iterator<T>, AutoCloseable {
    private final Threads threads;
    private final Task task;
    private final Runnable disconnect;
    private final Supplier<CompletableFuture<Optional<List<T>>>> pages;
    private Iterator<T> page = Collections.emptyIterator();
    private RuntimeException failure;
    private volatile boolean isClosed;

    Feed(Threads threads, Task task, Runnable disconnect, Supplier<CompletableFuture<Optional<List<T>>>> pages) {
        this.threads = threads;
        this.task = task;
        this.disconnect = disconnect;
        this.pages = pages;
    }

    /** Waits for the next result. Returns false at the end, and after {@link #close}. */
    @Override
    public boolean hasNext() {
        while (!isClosed && !page.hasNext()) {
            try {
                task.await(pages).ifPresentOrElse(results -> page = results.iterator(), this::close);
            } catch (RuntimeException error) {
                failure = isClosed && error instanceof CancellationException ? null : error;
                close();
            }
        }
        if (failure != null) {
            throw failure;
        }
        return !isClosed;
    }

    @Override
    public T next() {
        if (!page.hasNext() && !hasNext()) {
            throw new NoSuchElementException("the feed has ended");
        }
        return page.next();
    }

    @Override
    public Iterator<T> iterator() {
        return this;
    }

    /** Returns the remaining results. Closing the stream closes the feed. */
    public Stream<T> stream() {
        var results = Spliterators.spliteratorUnknownSize(this, Spliterator.ORDERED | Spliterator.NONNULL);
        return StreamSupport.stream(results, false).onClose(this::close);
    }

    @Override
    public void close() {
        isClosed = true;
        task.cancel("the feed is closed");
        disconnect.run();
        threads.end(task);
    }
}
