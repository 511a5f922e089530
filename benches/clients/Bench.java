import anabranch.client.Client;
import anabranch.client.NewEvent;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.LongAdder;

/** Measures the Java client: {@code bench ENDPOINT SECONDS}. Prints the events per second of 64 writers. */
public final class Bench {
    private static final int WRITERS = 64;
    /** Time for the JIT compiler, which shares the CPUs with the writers. */
    private static final double WARM_UP_SECONDS = 15;
    /** It has 256 bytes. */
    private static final String DATA = "{\"item\":\"tea\",\"count\":3,\"note\":\"" + "x".repeat(222) + "\"}";

    private final LongAdder written = new LongAdder();
    private final CompletableFuture<Void> failed = new CompletableFuture<>();

    private Bench() {}

    public static void main(String[] arguments) throws ExecutionException, InterruptedException {
        double seconds = Double.parseDouble(arguments[1]);
        String category = "plain" + UUID.randomUUID().toString().substring(0, 8);
        var bench = new Bench();
        try (Client client = Client.builder().region("own", arguments[0]).build()) {
            for (int writer = 0; writer < WRITERS; writer++) {
                bench.write(client, category + "-" + writer);
            }
            bench.rate(WARM_UP_SECONDS);
            System.out.println(Math.round(bench.rate(seconds)));
        }
    }

    private void write(Client client, String stream) {
        client.appendAsync(NewEvent.json(stream, "Added", DATA)).whenComplete((appended, error) -> {
            if (error == null) {
                written.increment();
                write(client, stream);
            } else {
                failed.completeExceptionally(error);
            }
        });
    }

    /** Returns the events per second during the next seconds, or throws the error of a writer. */
    private double rate(double seconds) throws ExecutionException, InterruptedException {
        long before = written.sum();
        long start = System.nanoTime();
        try {
            failed.get(Math.round(seconds * 1000), TimeUnit.MILLISECONDS);
            throw new IllegalStateException("the writers end only with an error");
        } catch (TimeoutException due) {
            return (written.sum() - before) * 1e9 / (System.nanoTime() - start);
        }
    }
}
