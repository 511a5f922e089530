import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.time.Duration;
import java.time.Instant;
import java.util.Map;
import java.util.concurrent.Callable;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/** The entry point of all checks, and what they share. Flink runs in this process, so tasks can use static fields. */
public final class Check {
    /** The longest wait for a quick result on a busy machine. */
    static final Duration SOON = Duration.ofSeconds(90);

    private static final BufferedReader ANSWERS = new BufferedReader(new InputStreamReader(System.in));

    /** Takes the names of the checks to run. */
    public static void main(String[] names) {
        Map<String, Callable<String>> checks =
                Map.of("client", ClientCheck::run, "billing", BillingCheck::run, "source", SourceCheck::run);
        try {
            for (var name : names) {
                step(name, checks.get(name));
            }
        } catch (Throwable error) {
            error.printStackTrace();
            // Threads of Flink and Kafka would keep the process alive.
            System.exit(1);
        }
        System.exit(0);
    }

    private static void step(String name, Callable<String> work) throws Exception {
        long began = System.nanoTime();
        var said = work.call();
        System.out.printf("ok %5.1f s  %s: %s%n", (System.nanoTime() - began) / 1e9, name, said);
    }

    static String brokers(String region) {
        return System.getProperty("brokers." + region);
    }

    static String endpoint(String region) {
        return System.getProperty("endpoint." + region);
    }

    /** Sends a command to `check.py`, and waits until it is carried out. */
    static synchronized void cluster(String command) throws IOException {
        System.out.println(command);
        equal(command, "done", ANSWERS.readLine());
    }

    /** Appends events whose payloads are the numbers from `start` to before `end`. */
    static void append(String region, String category, int start, int end) throws IOException {
        cluster("append " + region + " " + category + " " + start + " " + end);
    }

    static StreamExecutionEnvironment flink() {
        return StreamExecutionEnvironment.createLocalEnvironment(2, Configuration.fromMap(Map.of(
                "execution.checkpointing.interval", "300 ms",
                "execution.checkpointing.min-pause", "200 ms",
                "restart-strategy.type", "fixed-delay",
                "restart-strategy.fixed-delay.attempts", "20",
                "restart-strategy.fixed-delay.delay", "100 ms",
                "rest.bind-address", "127.0.0.1",
                "jobmanager.bind-host", "127.0.0.1",
                "taskmanager.bind-host", "127.0.0.1")));
    }

    static void eventually(String what, Callable<Boolean> happened) throws Exception {
        var deadline = Instant.now().plus(SOON);
        while (!happened.call()) {
            if (Instant.now().isAfter(deadline)) {
                throw new AssertionError("this took too long: " + what);
            }
            Thread.sleep(20);
        }
    }

    static void equal(String what, Object expected, Object actual) {
        if (!expected.equals(actual)) {
            throw new AssertionError(what + ": expected " + expected + ", found " + actual);
        }
    }
}
