import static java.nio.charset.StandardCharsets.UTF_8;

import anabranch.v1.AggregatesGrpc;
import anabranch.v1.AppendRequest;
import anabranch.v1.CreateGroupRequest;
import anabranch.v1.DefineRequest;
import anabranch.v1.DescribeGroupRequest;
import anabranch.v1.EventsGrpc;
import anabranch.v1.EventsGrpc.EventsBlockingStub;
import anabranch.v1.Expectation;
import anabranch.v1.FetchRequest;
import anabranch.v1.GetAggregateRequest;
import anabranch.v1.GroupSettings;
import anabranch.v1.GroupsGrpc;
import anabranch.v1.NewEvent;
import anabranch.v1.OperateRequest;
import anabranch.v1.PrepareRequest;
import anabranch.v1.ReadRequest;
import anabranch.v1.RecordedEvent;
import anabranch.v1.Refusal;
import anabranch.v1.SettleRequest;
import anabranch.v1.Settlement;
import com.google.gson.Gson;
import com.google.gson.reflect.TypeToken;
import com.google.protobuf.ByteString;
import com.google.protobuf.InvalidProtocolBufferException;
import io.grpc.Channel;
import io.grpc.ClientInterceptor;
import io.grpc.Grpc;
import io.grpc.Metadata;
import io.grpc.StatusRuntimeException;
import io.grpc.TlsChannelCredentials;
import io.grpc.protobuf.StatusProto;
import io.grpc.stub.MetadataUtils;
import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.SecureRandom;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Map;

/** Uses stubs that protoc has generated. ../check.py runs it. */
final class Main {
    private static final SecureRandom RANDOM = new SecureRandom();

    private Main() {}

    public static void main(String[] arguments) throws IOException {
        var channel = connect(System.getenv("ADDRESS"));
        appendAndRead(channel);
        operate(channel);
        consume(channel);
        Commands.obey();
    }

    static ClientInterceptor header(String name, String value) {
        var headers = new Metadata();
        headers.put(Metadata.Key.of(name, Metadata.ASCII_STRING_MARSHALLER), value);
        return MetadataUtils.newAttachHeadersInterceptor(headers);
    }

    static Channel connect(String address) throws IOException {
        var tls = TlsChannelCredentials.newBuilder().trustManager(new File(System.getenv("CA"))).build();
        var login = Base64.getEncoder().encodeToString(("admin:" + System.getenv("PASSWORD")).getBytes(UTF_8));
        var config = Files.readString(Path.of("proto/service-config.json"));
        return Grpc.newChannelBuilder(address, tls)
            .intercept(header("authorization", "Basic " + login))
            .defaultServiceConfig(new Gson().fromJson(config, new TypeToken<Map<String, Object>>() {}))
            .maxInboundMessageSize(64 << 20)
            .build();
    }

    static ByteString newId() {
        var id = new byte[16];
        RANDOM.nextBytes(id);
        return ByteString.copyFrom(id);
    }

    static Refusal refusalOf(StatusRuntimeException error) throws InvalidProtocolBufferException {
        for (var detail : StatusProto.fromStatusAndTrailers(error.getStatus(), error.getTrailers()).getDetailsList()) {
            if (detail.is(Refusal.class)) {
                return detail.unpack(Refusal.class);
            }
        }
        return Refusal.getDefaultInstance();
    }

    static EventsBlockingStub linearizable(EventsBlockingStub events) {
        return events.withInterceptors(header("anabranch-linearizable", "true"));
    }

    static List<RecordedEvent> read(EventsBlockingStub events, String stream) {
        var found = new ArrayList<RecordedEvent>();
        events.read(ReadRequest.newBuilder().setStream(stream).build())
            .forEachRemaining(frame -> found.addAll(frame.getBatch().getEventsList()));
        return found;
    }

    private static void appendAndRead(Channel channel) throws IOException {
        var events = EventsGrpc.newBlockingStub(channel);
        var request = AppendRequest.newBuilder()
            .addEvents(NewEvent.newBuilder().setStream("order-1").setId(newId()).setType("Placed")
                .setPayload(ByteString.copyFromUtf8("{\"euros\":19}")))
            .addExpectations(Expectation.newBuilder().setStream("order-1").setNoStream(Expectation.NoStream.newBuilder()));
        var appended = events.append(request.build());
        System.out.println("appended revision " + appended.getRevisions(0).getLastRevision());

        request.setEvents(0, NewEvent.newBuilder().setStream("order-1").setId(newId()).setType("Paid"));
        try {
            events.append(request.build());
        } catch (StatusRuntimeException error) {
            System.out.println("refused at revision " + refusalOf(error).getWrongRevisions().getFound(0).getActual());
        }

        for (var event : read(linearizable(events), "order-1")) {
            System.out.println("read " + event.getType() + " " + event.getPayload().toStringUtf8());
            request.getExpectationsBuilder(0).setRevision(event.getRevision());
        }
        System.out.println("appended revision " + events.append(request.build()).getRevisions(0).getLastRevision());
    }

    private static void operate(Channel channel) {
        var aggregates = AggregatesGrpc.newBlockingStub(channel);
        var definition = ByteString.copyFromUtf8("""
            {"category": "cart", "version": 1, "fields": {"items": "pn-counter"}}""");
        var defined = aggregates.define(DefineRequest.newBuilder().setDefinition(definition).build());
        var operations = PrepareRequest.newBuilder().setStream("cart-1").setSessionToken(defined.getSessionToken())
            .addOperations("""
                {"field": "items", "do": "increment", "by": 3}""");
        var changed = aggregates.operate(OperateRequest.newBuilder().setId(newId()).setOperations(operations).build());
        var get = GetAggregateRequest.newBuilder().setStream("cart-1").setSessionToken(changed.getSessionToken());
        System.out.println("aggregate " + aggregates.get(get.build()).getValue().toStringUtf8());
    }

    private static void consume(Channel channel) {
        var groups = GroupsGrpc.newBlockingStub(channel);
        var settings = GroupSettings.newBuilder().setCategory("order");
        var create = CreateGroupRequest.newBuilder().setGroup("billing").setSettings(settings);
        var token = groups.create(create.build()).getSessionToken();
        var fetch = FetchRequest.newBuilder().setGroup("billing").setMember(1).setCredits(10);
        for (int number = 1, left = 2; left > 0; number++) {
            for (var delivery : groups.fetch(fetch.setNumber(number).setSessionToken(token).build()).getDeliveriesList()) {
                var done = Settlement.newBuilder().setReceipt(delivery.getReceipt()).setOutcome(Settlement.Outcome.DONE);
                var settle = SettleRequest.newBuilder().setGroup("billing").addSettlements(done);
                token = groups.settle(settle.build()).getSessionToken();
                System.out.println("acknowledged " + delivery.getEvent().getType());
                left--;
            }
        }
        var describe = DescribeGroupRequest.newBuilder().setGroup("billing").setSessionToken(token);
        System.out.println("lag " + groups.describe(describe.build()).getLagEvents());
    }
}
