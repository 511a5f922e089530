import anabranch.client.AggregateOptions;
import anabranch.client.AppendOptions;
import anabranch.client.Client;
import anabranch.client.ClientBuilder;
import anabranch.client.EventQuery;
import anabranch.client.GroupOptions;
import anabranch.client.NewEvent;
import anabranch.client.Read;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.protobuf.ByteString;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;

/** One step, with its arguments and options in the types of the client. */
final class Step {
    final String name;
    final List<JsonElement> args;
    final JsonObject options;

    Step(JsonObject line) {
        name = line.get("do").getAsString();
        args = line.getAsJsonArray("args").asList();
        options = line.getAsJsonObject("options");
    }

    String text(int index) {
        return args.get(index).getAsString();
    }

    int number(int index) {
        return args.get(index).getAsInt();
    }

    List<JsonElement> list(int index) {
        return args.get(index).getAsJsonArray().asList();
    }

    boolean has(String option) {
        return options.has(option);
    }

    boolean is(String option) {
        return has(option) && options.get(option).getAsBoolean();
    }

    String text(String option) {
        return has(option) ? options.get(option).getAsString() : "";
    }

    Client connect() throws IOException {
        ClientBuilder builder = Client.builder().region(text(0), texts(args.get(1)))
                .timeout(time("timeout")).attemptTimeout(time("attempt_timeout"))
                .regionPatience(has("region_patience") ? time("region_patience") : Duration.ofSeconds(60));
        if (has("fallback_regions")) {
            for (JsonElement each : options.getAsJsonArray("fallback_regions")) {
                JsonObject region = each.getAsJsonObject();
                builder.fallbackRegion(region.get("region").getAsString(), texts(region.get("endpoints")));
            }
        }
        if (has("tls")) {
            JsonObject tls = options.getAsJsonObject("tls");
            builder.trust(Path.of(tls.get("ca").getAsString()));
            if (tls.has("cert")) {
                builder.certificate(Path.of(tls.get("cert").getAsString()), Path.of(tls.get("key").getAsString()));
            }
        }
        if (has("user")) {
            builder.password(text("user"), text("password"));
        }
        if (has("token_file")) {
            String token = Files.readString(Path.of(text("token_file")));
            builder.token(() -> token);
        }
        return builder.build();
    }

    List<NewEvent> events() {
        String json = has("data") ? options.get("data").toString() : "{}";
        if (has("size")) {
            json = '"' + "x".repeat(options.get("size").getAsInt()) + '"';
        }
        List<NewEvent> events = new ArrayList<>();
        for (JsonElement type : args.subList(1, args.size())) {
            NewEvent event = NewEvent.json(text(0), type.getAsString(), json).withTags(texts(options.get("tags")));
            event = has("id") ? event.withId(UUID.fromString(text("id"))) : event;
            if (has("timer")) {
                JsonObject timer = options.getAsJsonObject("timer");
                event = event.scheduleAfter(timer.get("id").getAsString(), time(timer.get("after")));
            }
            events.add(event);
        }
        if (has("cancel_timer")) {
            events.add(NewEvent.cancelTimer(text(0), text("cancel_timer")));
        }
        return events;
    }

    AppendOptions appendOptions(ByteString cursor) {
        AppendOptions result = AppendOptions.defaults();
        if (has("expect")) {
            for (var each : options.getAsJsonObject("expect").entrySet()) {
                result = switch (each.getValue().getAsString()) {
                    case "no_stream" -> result.expectNoStream(each.getKey());
                    case "exists" -> result.expectExists(each.getKey());
                    default -> result.expectRevision(each.getKey(), each.getValue().getAsLong());
                };
            }
        }
        if (has("condition")) {
            JsonObject condition = options.getAsJsonObject("condition");
            boolean isAfter = condition.has("after") && condition.get("after").getAsBoolean();
            result = result.condition(query(condition.get("query")), isAfter ? cursor : ByteString.EMPTY);
        }
        if (has("regions")) {
            Duration within = has("regions_within") ? time("regions_within") : Duration.ofSeconds(60);
            result = result.regions(options.get("regions").getAsInt(), within);
        }
        result = has("timeout") ? result.timeout(time("timeout")) : result;
        result = has("first_sent_ago") ? result.firstSentAgo(time("first_sent_ago")) : result;
        result = is("expect_elsewhere") ? result.expectElsewhere() : result;
        result = is("retry_elsewhere") ? result.retryElsewhere() : result;
        result = is("own_rights_only") ? result.ownRightsOnly() : result;
        return is("fail_fast") ? result.failFast() : result;
    }

    Read read() {
        Read read = has("stream") ? Read.stream(text("stream")) : Read.all();
        read = has("category") ? Read.category(text("category")) : read;
        read = has("query") ? Read.query(query(options.get("query"))) : read;
        read = read.types(texts(options.get("types")));
        read = has("from_revision") ? read.fromRevision(options.get("from_revision").getAsLong()) : read;
        read = has("limit") ? read.limit(options.get("limit").getAsLong()) : read;
        read = has("payloads_required") ? read.payloadsRequired(is("payloads_required")) : read;
        read = text("order").equals("global") ? read.globalOrder() : read;
        read = is("backwards") ? read.backwards() : read;
        read = is("upcast") ? read.upcast() : read;
        return is("with_health") ? read.withHealth() : read;
    }

    GroupOptions groupOptions() {
        GroupOptions result = GroupOptions.defaults().category(text("category")).home(text("home"));
        result = has("timeout") ? result.ackTimeout(time("timeout")) : result;
        return is("regional") ? result.regional() : result;
    }

    AggregateOptions aggregateOptions() {
        AggregateOptions result = AggregateOptions.defaults().select(texts(options.get("select")));
        return has("top") ? result.top(options.get("top").getAsInt()) : result;
    }

    private Duration time(String option) {
        return time(options.get(option));
    }

    private static Duration time(JsonElement seconds) {
        return Duration.ofMillis(Math.round(seconds.getAsDouble() * 1000));
    }

    private static String[] texts(JsonElement list) {
        List<JsonElement> all = list == null ? List.of() : list.getAsJsonArray().asList();
        return all.stream().map(JsonElement::getAsString).toArray(String[]::new);
    }

    private static EventQuery query(JsonElement json) {
        EventQuery query = EventQuery.inCategory(json.getAsJsonObject().get("category").getAsString());
        for (JsonElement each : json.getAsJsonObject().getAsJsonArray("items")) {
            JsonObject item = each.getAsJsonObject();
            query = query.matching(List.of(texts(item.get("types"))), List.of(texts(item.get("tags"))));
        }
        return query;
    }
}
