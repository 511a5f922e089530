"""Calls that several appends or settlements share, and operations in one call, keep the rules. The node is a mock."""
import asyncio
import threading
import unittest
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import grpc
from anabranch import Appended, AsyncClient, Client, Conflict, Unknown, event
from anabranch._shared import BYTES_MAX, SHARE_FROM
from anabranch.v1 import aggregates_pb2, events_pb2, groups_pb2
from anabranch.v1.aggregates_pb2_grpc import AggregatesServicer, add_AggregatesServicer_to_server
from anabranch.v1.events_pb2_grpc import EventsServicer, add_EventsServicer_to_server
from anabranch.v1.groups_pb2_grpc import GroupsServicer, add_GroupsServicer_to_server
from google.rpc.status_pb2 import Status
from grpc import StatusCode as Code

SOON = 60
INCREMENT = [{"field": "n", "do": "increment", "by": 1}]


class Node(EventsServicer, AggregatesServicer, GroupsServicer):
    """The stream of a request tells it what to do. `asked` has each request, with the name of its method."""

    def __init__(self) -> None:
        self.asked: list[tuple[str, Any]] = []
        self.shares = True
        self.holding = threading.Semaphore(0)
        self.released = threading.Event()
        self.deliveries: list[groups_pb2.Delivery] = []

    def methods(self) -> list[str]:
        """Returns the methods that were called since the last look."""
        asked, self.asked = self.asked, []
        return [method for method, _ in asked]

    def answer(self, method: str, stream: str, request: Any, call: Any) -> events_pb2.AppendResponse:
        if stream == "held":
            self.holding.release()
            self.released.wait(SOON)
            return events_pb2.AppendResponse()
        self.asked.append((method, request))
        if stream == "lost" and not request.first_sent_ms_ago:
            # As the status of a shared call, even a code that refuses says nothing about one append.
            call.abort(Code.INVALID_ARGUMENT if method.endswith("Many") else Code.UNAVAILABLE, "the answer is lost")
        if stream == "lost":
            call.abort(Code.INVALID_ARGUMENT, "the retry is refused")
        return events_pb2.AppendResponse(revisions=[{"stream": stream}])

    def Append(self, request: Any, call: Any) -> Any:
        return self.answer("Append", request.events[0].stream, request, call)

    def Operate(self, request: Any, call: Any) -> Any:
        return self.answer("Operate", request.operations.stream, request, call)

    def AppendMany(self, requests: Iterator[Any], call: Any) -> Iterator[Any]:
        if not self.shares:
            call.abort(Code.UNIMPLEMENTED, "no such method")
        # It answers only after the last request, and in reverse.
        for each in reversed(list(requests)):
            stream = each.append.events[0].stream
            appended = self.answer("AppendMany", stream, each.append, call)
            if stream == "stale":
                status = Status()
                status.details.add().Pack(events_pb2.Refusal(wrong_revisions={}))
                failed = {"code": Code.FAILED_PRECONDITION.value[0], "details": status.SerializeToString()}
                yield events_pb2.AppendManyResponse(number=each.number, failed=failed)
            else:
                yield events_pb2.AppendManyResponse(number=each.number, appended=appended)

    def OperateMany(self, requests: Iterator[Any], call: Any) -> Iterator[Any]:
        for each in requests:
            appended = self.answer("OperateMany", each.operate.operations.stream, each.operate, call)
            yield events_pb2.AppendManyResponse(number=each.number, appended=appended)

    def Prepare(self, request: Any, _: Any) -> Any:
        self.asked.append(("Prepare", request))
        return aggregates_pb2.PrepareResponse(event={"type": "$operations"})

    def Fetch(self, request: Any, _: Any) -> Any:
        given, self.deliveries = self.deliveries[: request.credits], self.deliveries[request.credits :]
        return groups_pb2.FetchResponse(deliveries=given)

    def Settle(self, request: Any, _: Any) -> Any:
        self.asked.append(("Settle", request))
        self.holding.release()
        self.released.wait(SOON)
        return groups_pb2.SettleResponse()


class WithNode(unittest.TestCase):
    def setUp(self) -> None:
        self.node = Node()
        server = grpc.server(ThreadPoolExecutor(64))
        for add in [add_EventsServicer_to_server, add_AggregatesServicer_to_server, add_GroupsServicer_to_server]:
            add(self.node, server)
        self.endpoints = [f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"]
        server.start()
        self.async_client = AsyncClient(self.endpoints, timeout=SOON, attempt_timeout=SOON)
        self.client = self.async_client._blocking
        self.threads = ThreadPoolExecutor(64)
        for end in [lambda: server.stop(None), self.client.close, self.threads.shutdown, self.node.released.set]:
            self.addCleanup(end)

    def append(self, stream: str, data: object = None, **options: Any) -> Appended:
        return self.client.append([event(stream, "Added", data)], **options)

    def operate(self, stream: str, **options: Any) -> Appended:
        return self.client.operate(stream, INCREMENT, **options)


class SharedAppends(WithNode):
    def keep_busy(self, call: Any) -> None:
        call("first")
        for _ in range(SHARE_FROM):
            self.threads.submit(call, "held")
            self.assertTrue(self.node.holding.acquire(timeout=SOON))
        self.node.methods()

    def test_threads_and_tasks_get_their_own_answers(self) -> None:
        self.keep_busy(self.append)
        streams = [f"cart-{nth}" for nth in range(20)]

        async def in_tasks() -> list[Appended]:
            return await asyncio.gather(*(self.async_client.append([event(each, "Added", {})]) for each in streams))

        for answers in [list(self.threads.map(self.append, streams)), asyncio.run(in_tasks())]:
            self.assertEqual([stream for each in answers for stream in each.revisions], streams)
        self.assertEqual(self.node.methods(), ["AppendMany"] * 40)

    def test_operations_are_shared(self) -> None:
        self.operate("first")
        self.keep_busy(self.operate)
        self.assertEqual(self.operate("cart-1").revisions, {"cart-1": 0})
        self.assertEqual(self.node.methods(), ["OperateMany"])

    def test_a_refusal_is_a_refusal_and_the_next_append_goes_alone(self) -> None:
        self.keep_busy(self.append)
        self.assertRaises(Conflict, self.append, "stale")
        self.append("cart-1")
        self.assertEqual(self.node.methods(), ["AppendMany", "Append"])

    def test_the_end_of_the_call_leaves_an_append_in_doubt(self) -> None:
        self.keep_busy(self.append)
        self.assertRaises(Unknown, self.append, "lost")
        (method, first), (_, retry) = self.node.asked
        self.assertEqual((method, first.producer), ("AppendMany", retry.producer))

    def test_a_large_append_goes_alone(self) -> None:
        self.keep_busy(self.append)
        self.append("cart-1", "x" * BYTES_MAX)
        self.assertEqual(self.node.methods(), ["Append"])

    def test_a_node_without_the_method_causes_no_doubt(self) -> None:
        self.node.shares = False
        self.keep_busy(self.append)
        self.append("cart-1")
        self.node.shares = True
        self.append("cart-1")
        self.assertEqual([(method, each.first_sent_ms_ago) for method, each in self.node.asked], [("Append", 0)] * 2)

    def test_a_silent_node_uses_up_the_time_limit(self) -> None:
        self.keep_busy(self.append)
        self.assertRaises(Unknown, self.append, "held", timeout=0.2)

    def test_a_cancelled_append_leaves_the_others_alone(self) -> None:
        self.keep_busy(self.append)

        async def cancel_one() -> Appended:
            one, other = (asyncio.create_task(self.async_client.append([event("held", "Added", {})])) for _ in "12")
            await asyncio.to_thread(self.node.holding.acquire, timeout=SOON)
            one.cancel()
            await asyncio.wait([one])
            self.assertTrue(one.cancelled())
            self.node.released.set()
            return await other

        self.assertEqual(asyncio.run(cancel_one()).revisions, {})


class Operations(WithNode):
    def test_one_call_has_the_expectations(self) -> None:
        self.operate("cart-1")
        self.operate("cart-1", expect={"cart-1": 4})
        self.assertEqual([[each.revision for each in request.expectations] for _, request in self.node.asked], [[], [4]])
        self.assertEqual(self.node.methods(), ["Operate"] * 2)

    def test_two_calls_if_a_retry_could_give_another_event(self) -> None:
        self.operate("cart-1", observed=b"token")
        self.operate("cart-1", retry_elsewhere=True)
        self.client.operate("cart-1", [{"field": "items", "do": "insert", "value": 1}])
        self.assertEqual(self.node.methods(), ["Prepare", "Append"] * 3)

    def test_two_calls_with_fallback_regions(self) -> None:
        fallback = {"us": self.endpoints}
        client = Client(self.endpoints, region="eu", fallback_regions=fallback, timeout=SOON, attempt_timeout=SOON)
        self.addCleanup(client.close)
        for _ in range(2):
            client.operate("cart-1", INCREMENT)
        self.assertEqual(self.node.methods(), ["Prepare", "Append"] * 2)

    def test_a_subclass_sees_the_event(self) -> None:
        types = []

        class Noting(Client):
            def append(self, events: Any, **options: Any) -> Any:
                types.extend(each.type for each in events)
                return super().append(events, **options)

        noting = Noting(self.endpoints, timeout=SOON, attempt_timeout=SOON)
        self.addCleanup(noting.close)
        for _ in range(2):
            noting.operate("cart-1", INCREMENT)
        self.assertEqual(types, ["$operations"] * 2)

    def test_retries_have_the_producer_and_the_age(self) -> None:
        with self.assertRaises(Unknown) as raised:
            self.operate("lost", own_rights_only=True)
        self.assertRaises(Unknown, self.client.retry, raised.exception.retry_key)
        first, *retries = [request for _, request in self.node.asked]
        self.assertEqual(self.node.methods(), ["Operate"] * 3)
        self.assertTrue(first.producer.sequence and first.own_rights_only)
        for retry in retries:
            self.assertGreater(retry.first_sent_ms_ago, 0)
            retry.first_sent_ms_ago = 0
            self.assertEqual(retry, first)


class Settlements(WithNode):
    def test_those_that_wait_for_a_call_share_the_next_one(self) -> None:
        self.node.deliveries = [groups_pb2.Delivery(receipt=bytes([nth])) for nth in range(8)]
        stop = threading.Event()
        is_sending: Future[bool] = Future()
        handled = threading.Semaphore(0)

        def handle(delivery: Any) -> None:
            if delivery.receipt != b"\0":
                is_sending.result(SOON)
            handled.release()

        member = self.threads.submit(self.client.consume, "jobs", handle, stop, at_once=8)
        is_sending.set_result(self.node.holding.acquire(timeout=SOON))
        self.assertTrue(all(handled.acquire(timeout=SOON) for _ in range(8)))
        self.assertEqual(len(self.node.asked), 1)
        stop.set()
        self.node.released.set()
        member.result(SOON)
        receipts = [each.receipt for _, request in self.node.asked for each in request.settlements]
        self.assertEqual(sorted(receipts), [bytes([nth]) for nth in range(8)])
        self.assertLess(len(self.node.asked), 8)


unittest.main()
