package anabranch.client;

import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;

/** The threads and the running tasks of a client. The application's code never runs in a network thread. */
final class Threads {
    private static final String CLOSED = "the client is closed";
    private static final ThreadFactory DAEMONS = work -> {
        var thread = new Thread(work, "anabranch-client");
        thread.setDaemon(true);
        return thread;
    };

    /** Threads for code that may block. After {@link #close}, the caller runs the code itself. */
    final ThreadPoolExecutor pool = new ThreadPoolExecutor(
            0, Integer.MAX_VALUE, 1, TimeUnit.MINUTES, new SynchronousQueue<>(), DAEMONS, (work, shut) -> work.run());
    final ScheduledThreadPoolExecutor timer =
            new ScheduledThreadPoolExecutor(1, DAEMONS, new ThreadPoolExecutor.DiscardPolicy());
    private final Set<Task> running = ConcurrentHashMap.newKeySet();
    private volatile boolean isClosed;

    Threads() {
        timer.setRemoveOnCancelPolicy(true);
    }

    /** Returns a task that {@link #close} cancels, until it is passed to {@link #end}. */
    Task begin() {
        var task = new Task();
        running.add(task);
        if (isClosed) {
            task.cancel(CLOSED);
        }
        return task;
    }

    void end(Task task) {
        running.remove(task);
    }

    <T> T blocking(Function<Task, CompletableFuture<T>> work) {
        Task task = begin();
        try {
            return task.await(() -> work.apply(task));
        } finally {
            end(task);
        }
    }

    /** Returns a future that completes in a thread of the pool. If the caller completes it, the work ends. */
    <T> CompletableFuture<T> async(Function<Task, CompletableFuture<T>> work) {
        Task task = begin();
        var result = new CompletableFuture<T>();
        CompletableFuture.completedFuture(task).thenCompose(work).whenCompleteAsync((value, error) -> {
            end(task);
            if (error == null) {
                result.complete(value);
            } else {
                result.completeExceptionally(Task.unwrap(error));
            }
        }, pool);
        result.whenComplete((value, error) -> task.cancel("the future is cancelled"));
        return result;
    }

    /** Runs an action after a delay, unless the future has completed by then. */
    void unlessDone(CompletableFuture<?> future, long nanos, Runnable action) {
        if (!future.isDone()) {
            Future<?> due = timer.schedule(action, nanos, TimeUnit.NANOSECONDS);
            future.whenComplete((value, error) -> due.cancel(false));
        }
    }

    CompletableFuture<Void> sleep(Task task, long nanos) {
        var slept = new CompletableFuture<Void>();
        unlessDone(slept, nanos, () -> slept.complete(null));
        return task.step(slept);
    }

    void close() {
        isClosed = true;
        running.forEach(task -> task.cancel(CLOSED));
        timer.shutdownNow();
        pool.shutdown();
    }
}
