"""Tests the client against a server with scripted responses."""

import asyncio
import json
import os
import pickle
import socket
import threading
import unittest
from array import array
from dataclasses import make_dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from unittest import mock
from uuid import UUID

import hearth

DROP = object()
ACCEPTED = (202, {"execution": "e1", "status": "queued"}, {})
NO_CONTENT = (204, "", {})


def ok(body):
    return 200, body, {}


def failure(status, reason, **headers):
    return status, {"error": "the reason"}, {"x-hearth-error": reason, **headers}


def callback(id, status="STARTED", **fields):
    return {"id": id, "callbackId": id, "status": status, **fields}


WORKFLOW = ok({"executions": [{"id": "w1", "status": "running"}]})


class Node(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        request = SimpleNamespace(method=self.command, path=self.path, headers=self.headers, body=body)
        self.server.requests.append(request)
        reply = self.server.replies.pop(0)
        if callable(reply):
            reply = reply(request)
        if reply is DROP:
            return
        status, body, headers = reply
        self.send_response_only(status)
        for name, value in headers.items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        self.wfile.write(body if isinstance(body, bytes) else (body if isinstance(body, str) else json.dumps(body)).encode())

    do_GET = do_PUT = do_DELETE = do_POST


class Server(ThreadingHTTPServer):
    request_queue_size = 128


class ScriptedTest(unittest.TestCase):
    def setUp(self):
        self.server = Server(("127.0.0.1", 0), Node)
        self.addCleanup(self.server.server_close)
        threading.Thread(target=self.server.serve_forever, args=(0.005,), daemon=True).start()
        self.addCleanup(self.server.shutdown)
        self.url = f"http://127.0.0.1:{self.server.server_port}"
        self.enterContext(mock.patch.dict(os.environ, {"HEARTH_URL": self.url, "HEARTH_TOKEN": "t", "HEARTH_SPACE": "team"}, clear=True))
        self.sleep = self.enterContext(mock.patch("hearth._BlockingIO.sleep"))

    def script(self, *replies):
        self.server.replies, self.server.requests = list(replies), []
        return self.server.requests

    def error(self, call, *args, **kwargs):
        with self.assertRaises(hearth.Error) as raised:
            call(*args, **kwargs)
        return raised.exception


class ClientTest(ScriptedTest):
    def test_call_uses_token_space_and_trace(self):
        requests = self.script(ok({"result": 6}), ok({"result": "/w==", "encoding": "base64"}))
        with hearth.trace({"Traceparent": "00-a-b-01", "tracestate": "a\r\nb: c", "cookie": "private"}):
            self.assertEqual(hearth.invoke("words", "é"), 6)
        self.assertEqual(hearth.invoke("image"), b"\xff")
        names = ("authorization", "space", "traceparent", "tracestate", "cookie")
        self.assertEqual([requests[0].headers[name] for name in names], ["Bearer t", "team", "00-a-b-01", None, None])
        self.assertEqual(json.loads(requests[0].body), {"function_name": "words", "payload": "é"})
        self.assertIsNone(requests[1].headers["traceparent"])

    def test_client_with_url_ignores_environment(self):
        requests = self.script(ACCEPTED)
        hearth.Client(self.url + "/").enqueue("f")
        self.assertEqual(
            (requests[0].path, requests[0].headers["authorization"], requests[0].headers["space"]), ("/invoke", None, "default")
        )

    def test_missing_configuration_is_named(self):
        del os.environ["HEARTH_SPACE"]
        self.assertIn("HEARTH_SPACE", str(self.error(hearth.result, "e1")))
        del os.environ["HEARTH_URL"]
        self.assertIn("HEARTH_FUNCTIONS_API", str(self.error(hearth.enqueue, "f")))
        self.assertIn("HEARTH_EVENTS_API", str(self.error(hearth.emit, "e")))

    # triggerdotdev/trigger.dev#2256: the client's retries created duplicate runs.
    def test_call_that_may_have_run_is_not_repeated(self):
        ambiguous = [DROP, (503, "proxy", {}), failure(502, "interrupted;peer"), failure(504, "deadline_exceeded;gateway")]
        cases = [(call, reply) for call in (hearth.invoke, hearth.enqueue, hearth.emit) for reply in ambiguous]
        for call, reply in [*cases, (hearth.enqueue, failure(503, "store_unavailable;queue"))]:
            with self.subTest(call=call.__name__, reply=reply):
                requests = self.script(reply)
                self.assertTrue(self.error(call, "f").may_have_run)
                self.assertEqual(len(requests), 1)

    def test_rejected_call_is_retried_after_its_delay(self):
        self.script(failure(429, "rate_limited;gateway", retry_after="7"), failure(503, "overloaded;queue"), ACCEPTED)
        self.assertEqual(hearth.enqueue("f"), "e1")
        self.assertGreaterEqual(self.sleep.call_args_list[0].args[0], 7)
        self.script(failure(503, "draining;gateway"), ok({"result": 1}))
        self.assertEqual(hearth.invoke("f"), 1)

    def test_retries_are_bounded(self):
        for replies in ([failure(429, "rate_limited;gateway")] * 5, [failure(429, "rate_limited;gateway", retry_after="3600")]):
            requests = self.script(*replies)
            error = self.error(hearth.enqueue, "f")
            self.assertEqual((error.code, error.may_have_run, len(requests)), ("rate_limited", False, len(replies)))

    def test_refused_connection_is_retried(self):
        with socket.socket() as unused:
            unused.bind(("127.0.0.1", 0))
            error = self.error(hearth.Client(f"http://127.0.0.1:{unused.getsockname()[1]}").invoke, "f")
        self.assertEqual((error.code, error.may_have_run, self.sleep.call_count), ("unreachable", False, 4))

    def test_silent_node_times_out(self):
        done = threading.Event()
        self.addCleanup(done.set)
        self.script(lambda _: done.wait(10) and DROP)
        error = self.error(hearth.invoke, "f", timeout=1)
        self.assertEqual((error.code, error.may_have_run), ("timeout", True))

    def test_key_makes_retry_safe(self):
        requests = self.script(DROP, failure(503, "store_unavailable;store"), ACCEPTED)
        self.assertEqual(hearth.enqueue("f", key="k"), "e1")
        self.assertEqual([json.loads(request.body)["idempotency_key"] for request in requests], ["k"] * 3)
        self.script(DROP, failure(403, "forbidden;gateway"))
        self.assertTrue(self.error(hearth.enqueue, "f", key="k").may_have_run)

    # hey-api/hey-api#3200, AltimateAI/altimate-code#1119: an empty or HTML response caused a bare parse error.
    def test_foreign_response_is_an_error(self):
        for reply in [ok("<html>"), ok(""), (302, "", {"location": "/login"})]:
            self.script(reply)
            self.assertEqual(self.error(hearth.enqueue, "f").code, "unexpected_response")

    # taskforcesh/bullmq#458: a bulk add ignored the jobs' IDs.
    def test_batch_passes_options_of_each_job(self):
        requests = self.script(DROP, (202, {"results": [{"execution": "a"}, {"execution": "a"}]}, {}))
        self.assertEqual(hearth.enqueue_many("f", (hearth.Job(0, key="k", group="g", delay=0) for _ in range(2))), ["a", "a"])
        self.assertEqual(
            json.loads(requests[1].body)["items"], [{"payload": 0, "idempotency_key": "k", "group": "g", "delay_seconds": 0}] * 2
        )
        self.assertEqual(hearth.enqueue_many("f", []), [])

    # taskforcesh/bullmq#3451: a batch was not atomic, and callers could not tell.
    def test_rejected_item_raises_with_accepted_ones(self):
        rejected = {"error": {"status": 429, "code": "rate_limited", "message": "full", "retry_after_seconds": 2}}
        self.script((207, {"results": [{"execution": "a"}, rejected, {"execution": "c", "status": "cancelled"}]}, {}))
        error = pickle.loads(pickle.dumps(self.error(hearth.enqueue_many, "f", [hearth.Job(n) for n in range(3)])))
        self.assertEqual((error.accepted, error.may_have_run, error.retry_after), ({0: "a"}, True, 2))
        self.assertEqual({index: item.code for index, item in error.rejected.items()}, {1: "rate_limited", 2: "cancelled"})

    # taskforcesh/bullmq#1222: more than 1,000 jobs were dropped silently.
    def test_large_batch_is_split_and_stops_at_a_failure(self):
        requests = self.script((202, {"results": [{"execution": str(n)} for n in range(1000)]}, {}), DROP)
        error = self.error(hearth.enqueue_many, "f", [hearth.Job(n) for n in range(2001)])
        self.assertEqual((len(requests), len(error.accepted), len(error.rejected)), (2, 1000, 1001))
        self.assertEqual(
            [(error.rejected[n].code, error.rejected[n].may_have_run) for n in (1999, 2000)], [("interrupted", True), ("not_sent", False)]
        )

    # triggerdotdev/trigger.dev#3560: a long key caused an unexplained error.
    def test_invalid_input_is_rejected_before_sending(self):
        requests = self.script()
        for key in ["", "k" * 256, "a\r\nb: c", "é", 7.0, True]:
            for call in (hearth.enqueue, hearth.emit):
                self.assertRaisesRegex(ValueError, "the key is", call, "f", key=key)
        for name in ["a\r\nb: c", "invoke", ""]:
            self.assertRaisesRegex(ValueError, "the event type is", hearth.emit, name)
        self.assertRaises(ValueError, hearth.enqueue_many, "f", [hearth.Job(1)] * 1000 + [hearth.Job(float("nan"))])
        self.assertEqual(requests, [])

    def test_text_in_headers_and_paths_is_escaped(self):
        requests = self.script((202, "", {"x-hearth-warning": "no subscribers"}), failure(404, "not_found;gateway"))
        with self.assertLogs("hearth") as logs:
            hearth.emit("order.placed", key=' "k" ', group="é\r\n%")
        self.assertIn("no subscribers", logs.output[0])
        self.assertEqual([requests[0].headers[name] for name in ("idempotency-key", "ce-partitionkey")], ['" "k" "', "%C3%A9%0D%0A%25"])
        self.error(hearth.result, "../a?b")
        self.assertEqual(requests[1].path, "/v1/spaces/team/executions/..%2Fa%3Fb?wait=20000ms")
        self.assertRaisesRegex(ValueError, "control character", hearth.Client(self.url, token="a\r\nb: c").invoke, "f")

    def test_result_waits_for_a_final_status(self):
        self.script(ok({"status": "queued"}), DROP, ok({"status": "succeeded", "result": {"value": 0}}))
        self.assertEqual(hearth.result("e1"), 0)
        for execution, code in [
            ({"status": "failed", "error": {"code": "function_failed", "message": "no"}}, "function_failed"),
            ({"status": "cancelled"}, "cancelled"),
            ({"status": "succeeded", "result": {"value": "ab", "truncated": True}}, "result_incomplete"),
            ({"status": "running"}, "timeout"),
        ]:
            self.script(ok(execution))
            self.assertEqual(self.error(hearth.result, "e1", timeout=0).code, code)

    def test_large_result_is_downloaded(self):
        for fields, body, expected in [
            ({"contentType": "application/json"}, b"[1]", [1]),
            ({"contentType": "application/octet-stream"}, "é".encode(), "é"),
            ({"encoding": "base64"}, b"abc", b"abc"),
        ]:
            finished = ok({"status": "succeeded", "result": {"value": "", "truncated": True, "url": "/elsewhere", **fields}})
            requests = self.script(finished, failure(503, "store_unavailable;store"), ok(body))
            self.assertEqual(hearth.result("e1"), expected)
            self.assertEqual(requests[2].path, "/v1/spaces/team/executions/e1/result")

    def test_result_outlasts_an_outage_and_says_so(self):
        self.script(*[DROP] * 8, ok({"status": "succeeded", "result": {"value": 1}}))
        with self.assertLogs("hearth") as logs:
            self.assertEqual(hearth.result("e1"), 1)
        self.assertEqual(len(logs.output), 1)

    def test_client_moves_to_the_next_node(self):
        with socket.socket() as unused:
            unused.bind(("127.0.0.1", 0))
            client = hearth.Client([f"http://127.0.0.1:{unused.getsockname()[1]}", self.url])
            self.script(ACCEPTED, ACCEPTED)
            self.assertEqual([client.enqueue("f"), client.enqueue("f")], ["e1", "e1"])
        self.assertEqual(self.sleep.call_count, 1)

    def test_status_and_cancel(self):
        cancelled = {"status": "cancelled", "attemptsMade": 2, "error": {"message": "stopped"}}
        requests = self.script(ok({"status": "running", "attemptsMade": 2, "progress": {"done": 3}}), DROP, ok(cancelled))
        self.assertEqual(hearth.status("e1"), hearth.Status("running", False, 2, {"done": 3}))
        self.assertEqual(hearth.cancel("e1"), hearth.Status("cancelled", True, 2, error="stopped"))
        self.assertEqual([request.method for request in requests], ["GET", "DELETE", "DELETE"])

    def test_ordinary_values_become_their_usual_json(self):
        line = make_dataclass("Line", ["price", "day"])
        model = SimpleNamespace(model_dump=lambda mode, by_alias: {"mode": mode})
        at = datetime(2027, 1, 31, 3, tzinfo=UTC)
        payload = [UUID(int=7), at, line(Decimal("10.10"), date(2027, 1, 31)), Enum("Size", {"S": "s"}).S, model, array("d", [0.5]), 2**70]
        requests = self.script(ACCEPTED, ACCEPTED)
        hearth.enqueue("f", payload, key=17, group=UUID(int=7))
        uuid = "00000000-0000-0000-0000-000000000007"
        expected = [uuid, "2027-01-31T03:00:00+00:00", {"price": "10.10", "day": "2027-01-31"}, "s", {"mode": "json"}, [0.5], 2**70]
        body = json.loads(requests[0].body)
        self.assertEqual((body["payload"], body["idempotency_key"], body["group"]), (expected, "17", uuid))
        hearth.emit("e", key=17, group=3)
        self.assertEqual((requests[1].headers["idempotency-key"], requests[1].headers["ce-partitionkey"]), ('"17"', "3"))
        for value, message in [([b"a"], "base64"), (line, "type has no JSON"), (hearth.Job(), "enqueue_many")]:
            self.assertRaisesRegex(TypeError, message, hearth.invoke, "f", value)

    def test_context_of_a_test_keeps_the_last_progress(self):
        context = hearth.Context()
        context.progress("x" * 4094)
        self.assertRaisesRegex(ValueError, "4097 bytes", context.progress, "x" * 4095)
        self.assertEqual(len(context.last_progress), 4094)

    def test_callback_is_awaited_and_found_on_a_later_page(self):
        first = ok({"operations": [callback("c1", name="other"), callback("c2", name="approval", discarded=True)], "next": 2})
        second = ok({"operations": [{"id": "p", "subType": "WaitForCallback", "name": "approval"}, callback("c3", parentId="p")]})
        requests = self.script(WORKFLOW, failure(404, "not_found;gateway"), WORKFLOW, first, second, NO_CONTENT)
        hearth.complete_callback("order:live", "A-17", "approval", {"ok": True})
        self.assertIn("?function=order&name=A-17&", requests[0].path)
        self.assertTrue(requests[4].path.endswith("&after=2"))
        self.assertEqual((requests[5].path, requests[5].body), ("/v1/spaces/team/executions/callbacks/c3/succeed", b'{"ok":true}'))

    def test_missing_or_ambiguous_callback_is_an_error(self):
        for replies, code in [
            ([ok({"executions": []})], "not_found"),
            ([ok({"executions": [{"id": "w1", "status": "failed"}]}), ok({"operations": []})], "not_found"),
            ([WORKFLOW, ok({"operations": [callback("c1", name="a"), callback("c2", name="a")]})], "conflict"),
            ([WORKFLOW, ok({"operations": []})], "timeout"),
        ]:
            self.script(*replies)
            self.assertEqual(self.error(hearth.fail_callback, "order", "k", "a", "no", timeout=0).code, code)

    def test_async_calls_run_concurrently(self):
        barrier = threading.Barrier(40, timeout=10)

        def echo(request):
            barrier.wait()
            return ok({"result": json.loads(request.body)["payload"]})

        async def call_all():
            return await asyncio.gather(*(hearth.aio.invoke("f", n) for n in range(40)))

        self.script(*[echo] * 40)
        self.assertEqual(asyncio.run(call_all()), list(range(40)))

    def test_fake_records_calls_without_a_node(self):
        requests = self.script()
        with hearth.fake({"words": 6, "down": hearth.Error("busy", "function_busy")}) as calls:
            self.assertEqual(hearth.result(hearth.enqueue("words", (1, 2), key="k")), 6)
            asyncio.run(hearth.aio.complete_callback("order", "A-17", "approval", "Ada"))
            self.assertEqual(self.error(hearth.invoke, "down").code, "function_busy")
            self.assertRaises(TypeError, hearth.emit, "e", {1, 2})
        expected = [
            hearth.Call("enqueue", "words", [1, 2], "k"),
            hearth.Call("complete_callback", "order", "Ada", "A-17", callback="approval"),
        ]
        self.assertEqual((calls, requests), (expected, []))

    def test_fake_maps_and_cancels(self):
        with hearth.fake({"words": 6, "down": hearth.Error("busy", "function_busy")}) as calls:
            self.assertEqual(list(hearth.map("words", "ab", key="k")), [6, 6])
            self.assertEqual([error.code for error in hearth.map("down", [1], return_errors=True)], ["function_busy"])
            job = hearth.enqueue("words")
            self.assertEqual([hearth.status(job).status, hearth.cancel(job).status], ["succeeded", "cancelled"])
            self.assertEqual(self.error(hearth.result, job).code, "cancelled")
        self.assertEqual([calls[1], calls[3]], [hearth.Call("enqueue", "words", "b", "k-1"), hearth.Call("cancel", "words", job)])
