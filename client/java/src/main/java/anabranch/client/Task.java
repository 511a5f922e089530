package anabranch.client;

import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.function.Function;
import java.util.function.Supplier;

/**
 * One call of the client, as a chain of steps that never block. A cancellation ends only the present step, so that
 * the chain can still tell whether it may have written.
 */
final class Task {
    private CompletableFuture<?> step;
    private String cancelledBecause;

    /** Makes a future the present step. */
    <T> CompletableFuture<T> step(CompletableFuture<T> next) {
        String reason;
        synchronized (this) {
            step = next;
            reason = cancelledBecause;
        }
        if (reason != null) {
            next.completeExceptionally(new CancellationException(reason));
        }
        return next;
    }

    void cancel(String reason) {
        CompletableFuture<?> present;
        synchronized (this) {
            cancelledBecause = reason;
            present = step;
        }
        if (present != null && !present.isDone()) {
            present.completeExceptionally(new CancellationException(reason));
        }
    }

    synchronized void check() {
        if (cancelledBecause != null) {
            throw new CancellationException(cancelledBecause);
        }
    }

    /** Blocks until the work has ended. An interrupt cancels the work, and the thread stays interrupted. */
    <T> T await(Supplier<CompletableFuture<T>> work) {
        if (Thread.currentThread().isInterrupted()) {
            throw new CancellationException("the thread is interrupted");
        }
        CompletableFuture<T> result = work.get();
        try {
            try {
                return result.get();
            } catch (InterruptedException interrupted) {
                Thread.currentThread().interrupt();
                cancel("the thread is interrupted");
                return result.join();
            }
        } catch (ExecutionException | CompletionException failed) {
            if (unwrap(failed) instanceof AnabranchException error) {
                // The error was made in a network thread, whose stack tells the caller nothing.
                error.fillInStackTrace();
            }
            throw unchecked(failed);
        }
    }

    /** Repeats a round until its result is not null. Neither the stack nor a chain of futures grows. */
    static <T> CompletableFuture<T> repeat(Supplier<CompletableFuture<T>> round) {
        var result = new CompletableFuture<T>();
        repeat(round, result);
        return result;
    }

    private static <T> void repeat(Supplier<CompletableFuture<T>> round, CompletableFuture<T> result) {
        try {
            while (!result.isDone()) {
                CompletableFuture<T> present = round.get();
                if (!present.isDone()) {
                    present.whenComplete((value, error) -> {
                        if (error != null) {
                            result.completeExceptionally(unwrap(error));
                        } else if (value != null) {
                            result.complete(value);
                        } else {
                            repeat(round, result);
                        }
                    });
                    return;
                }
                if (present.join() != null) {
                    result.complete(present.join());
                }
            }
        } catch (RuntimeException error) {
            result.completeExceptionally(unwrap(error));
        }
    }

    /** Continues with one of two functions. A wait that {@code onError} returns gives null, for {@link #repeat}. */
    static <A, T> CompletableFuture<T> either(
            CompletableFuture<A> step, Function<A, T> onValue, Function<Throwable, CompletableFuture<?>> onError) {
        return step.<CompletableFuture<T>>handle((value, error) -> error == null
                        ? CompletableFuture.completedFuture(onValue.apply(value))
                        : onError.apply(unwrap(error)).thenApply(waited -> null))
                .thenCompose(Function.identity());
    }

    static Throwable unwrap(Throwable error) {
        boolean isWrapped = error instanceof CompletionException || error instanceof ExecutionException;
        return isWrapped && error.getCause() != null ? unwrap(error.getCause()) : error;
    }

    static RuntimeException unchecked(Throwable error) {
        if (unwrap(error) instanceof Error fatal) {
            throw fatal;
        }
        return unwrap(error) instanceof RuntimeException plain ? plain : new CompletionException(unwrap(error));
    }
}
