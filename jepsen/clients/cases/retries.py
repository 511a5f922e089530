"""The retry of a prepare has the id of the first attempt, and its age. The node is a mock that loses its first answer."""
from concurrent.futures import ThreadPoolExecutor

import grpc
from anabranch import Client, event
from anabranch.v1.transactions_pb2 import PrepareTransactionRequest

asked: list[PrepareTransactionRequest] = []


def prepare(request: bytes, call: grpc.ServicerContext) -> bytes:
    asked.append(PrepareTransactionRequest.FromString(request))
    if len(asked) == 1:
        call.abort(grpc.StatusCode.UNAVAILABLE, "the answer is lost")
    return b""


methods = {"Prepare": grpc.unary_unary_rpc_method_handler(prepare)}
node = grpc.server(ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("anabranch.v1.Transactions", methods)])
port = node.add_insecure_port("127.0.0.1:0")
node.start()
client = Client([f"http://127.0.0.1:{port}"], timeout=60, attempt_timeout=30)
client.prepare_transaction("sink", [event("total-1", "Counted", {})])
client.close()
node.stop(None)
first, retry = asked
assert (first.first_sent_ms_ago, first.id) == (0, retry.id)
assert retry.first_sent_ms_ago > 0
