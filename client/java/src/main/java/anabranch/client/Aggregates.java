package anabranch.client;

import anabranch.v1.AggregatesGrpc;
import anabranch.v1.Condition;
import anabranch.v1.DefineRequest;
import anabranch.v1.DefineResponse;
import anabranch.v1.PrepareRequest;
import anabranch.v1.QueryRequest;
import anabranch.v1.QueryResponse;
import com.google.protobuf.ByteString;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;

/** The calls about aggregates. */
record Aggregates(Calls calls) {
    CompletableFuture<DefineResponse> define(Task task, String definition, boolean force) {
        var request = DefineRequest.newBuilder().setDefinition(ByteString.copyFromUtf8(definition)).setForce(force);
        return calls.call(calls.writing(task, calls.regions().own), AggregatesGrpc.getDefineMethod(),
                token -> request.setSessionToken(token).build(), DefineResponse::getSessionToken);
    }

    CompletableFuture<NewEvent> prepare(Task task, String stream, List<String> operations, ByteString observed) {
        var request = PrepareRequest.newBuilder().setStream(stream).addAllOperations(operations).setObserved(observed);
        return calls.call(calls.reading(task, null), AggregatesGrpc.getPrepareMethod(),
                        token -> request.setSessionToken(token).build(), answer -> ByteString.EMPTY)
                .thenApply(answer -> new NewEvent(stream, answer.getEvent().getType(), answer.getEvent().getPayload(),
                        answer.getEvent().getMetadataMap(), Optional.empty()));
    }

    CompletableFuture<Aggregate> get(Task task, String stream, AggregateOptions options) {
        var request = options.request.toBuilder().setStream(stream);
        return calls.call(calls.reading(task, null), AggregatesGrpc.getGetMethod(),
                        token -> request.setSessionToken(token).build(),
                        answer -> request.getFinal() ? ByteString.EMPTY : answer.getSessionToken())
                .thenApply(answer -> {
                    if (request.getFinal()) {
                        // The token of a final aggregate does not cover the session, so it replaces nothing.
                        calls.session().add(answer.getSessionToken(), Session.Tokens.of(ByteString.EMPTY));
                    }
                    return Aggregate.of(answer, answer.getSessionToken());
                });
    }

    Feed<Aggregate> query(String category, List<Where> conditions, AggregateOptions options) {
        var request = QueryRequest.newBuilder().setCategory(category)
                .addAllSelect(notFinal(options).request.getSelectList()).setTop(options.request.getTop());
        conditions.forEach(each -> request.addConditions(Condition.newBuilder().setField(each.field())
                .setComparison(each.comparison()).setValue(ByteString.copyFromUtf8(each.json()))));
        Task task = calls.threads().begin();
        var hasEnded = new AtomicBoolean();
        return new Feed<>(calls.threads(), task, () -> {}, () -> {
            if (hasEnded.get()) {
                return CompletableFuture.completedFuture(Optional.empty());
            }
            return calls.call(calls.reading(task, null), AggregatesGrpc.getQueryMethod(),
                    token -> request.setSessionToken(token).build(), QueryResponse::getSessionToken).thenApply(page -> {
                        hasEnded.set(page.getNext().isEmpty());
                        request.setAfter(page.getNext());
                        return Optional.of(page.getAggregatesList().stream()
                                .map(each -> Aggregate.of(each, page.getSessionToken())).toList());
                    });
        });
    }

    Feed<Aggregate> watch(String stream, AggregateOptions options) {
        var request = notFinal(options).request.toBuilder().setStream(stream);
        Task task = calls.threads().begin();
        var frames = new Frames<>(calls, calls.attempts(task, null, Times.FOREVER), AggregatesGrpc.getWatchMethod(),
                token -> request.setSessionToken(token).build(), anabranch.v1.Aggregate::getSessionToken);
        var last = new AtomicReference<List<?>>();
        return new Feed<>(calls.threads(), task, frames::close, () -> frames.next().thenApply(it -> it.map(each -> {
            // A new connection begins with the present aggregate, which may have been delivered already.
            List<?> state = List.of(each.getVersion(), each.getEvents(), each.getValue());
            boolean isNew = !state.equals(last.getAndSet(state));
            return isNew ? List.of(Aggregate.of(each, each.getSessionToken())) : List.of();
        })));
    }

    private static AggregateOptions notFinal(AggregateOptions options) {
        if (options.request.getFinal()) {
            throw new IllegalArgumentException("a query or a watch cannot be limited to final events");
        }
        return options;
    }
}
