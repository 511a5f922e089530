import anabranch.client.AnabranchException;
import anabranch.client.ConflictException;
import anabranch.client.RefusedException;
import anabranch.client.TimerRefusedException;
import anabranch.client.UnknownOutcomeException;
import anabranch.client.WithheldException;
import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import com.google.gson.JsonParser;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.Collections;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.CompletionException;

/** Adapter of the Java client for the conformance suite (docs/reference/conformance-suite.md). */
public final class Adapter {
    private Adapter() {}

    public static void main(String[] arguments) throws Exception {
        Gson gson = new GsonBuilder().serializeNulls().create();
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        var output = new PrintStream(System.out, true, StandardCharsets.UTF_8);
        var steps = new Steps();
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            Map<String, Object> result;
            try {
                var step = new Step(JsonParser.parseString(line).getAsJsonObject());
                result = Collections.singletonMap("value", steps.perform(step));
            } catch (AnabranchException error) {
                result = describe(error);
            } catch (CompletionException failed) {
                if (!(failed.getCause() instanceof AnabranchException error)) {
                    throw failed;
                }
                result = describe(error);
            }
            output.println(gson.toJson(result));
        }
        steps.close();
    }

    private static Map<String, Object> describe(AnabranchException error) {
        Map<String, Object> result = new HashMap<>();
        result.put("error", error.getClass().getSimpleName().replaceAll("(Outcome)?Exception$", ""));
        result.put("message", error.getMessage());
        result.put("refused", error instanceof RefusedException);
        result.put("ends_in_conflict",
                error instanceof UnknownOutcomeException && error.getCause() instanceof ConflictException);
        if (error instanceof RefusedException refused) {
            result.put("reason", refused.refusal().getReasonCase().name().toLowerCase(Locale.ROOT));
        }
        if (error instanceof ConflictException conflict) {
            conflict.actual().values().forEach(it -> result.put("actual", it.isPresent() ? it.getAsLong() : null));
        }
        if (error instanceof TimerRefusedException timer) {
            result.put("state", timer.state());
        }
        if (error instanceof WithheldException withheld) {
            result.put("regions", withheld.regions());
        }
        return result;
    }
}
