"""Tests the transport for AWS's durable execution SDK against a server with scripted responses."""

import json
import os
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler
from types import SimpleNamespace
from unittest import mock

import hearth

from .test_client import Server

KEY = "0f" * 32
BASE = f"/lambda/{KEY}/2025-12-01/durable-executions/arn%3Af%3A%24LATEST%2Fa%2F1"
REQUEST = {"DurableExecutionArn": "arn:f:$LATEST/a/1", "CheckpointToken": "t+1="}
STORED = (200, {"CheckpointToken": "t2"}, {})
TRUNCATED = (200, "{", {"content-length": 100, "connection": "close"})
DROP = None


def failure(status, kind, body, headers=None):
    return status, body, {"x-amzn-errortype": kind, **(headers or {})}


class Node(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.server.requests.append(SimpleNamespace(method=self.command, path=self.path, port=self.client_address[1], body=body))
        reply = self.server.replies.pop(0)
        if callable(reply):
            reply = reply()
        if reply is DROP:
            self.close_connection = True
            return
        status, body, headers = reply
        content = (body if isinstance(body, str) else json.dumps(body)).encode()
        self.send_response_only(status)
        for name, value in {"content-length": len(content), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_POST


class DurableTest(unittest.TestCase):
    def setUp(self):
        self.server = Server(("127.0.0.1", 0), Node)
        self.addCleanup(self.server.server_close)
        threading.Thread(target=self.server.serve_forever, args=(0.005,), daemon=True).start()
        self.addCleanup(self.server.shutdown)
        endpoint = f"http://127.0.0.1:{self.server.server_port}/lambda/{KEY}"
        self.enterContext(mock.patch.dict(os.environ, {"AWS_ENDPOINT_URL_LAMBDA": endpoint}))
        self.sleep = self.enterContext(mock.patch("time.sleep"))
        self.client = hearth.durable_options()["boto3_client"]
        self.addCleanup(hearth._pool.cache_clear)

    def script(self, *replies):
        self.server.replies, self.server.requests = list(replies), []
        return self.server.requests

    def checkpoint(self, **fields):
        return self.client.checkpoint_durable_execution(**REQUEST, **fields)

    def error(self):
        with self.assertRaises(hearth.Error) as raised:
            self.checkpoint()
        return raised.exception

    def test_sdk_keeps_its_own_client_for_an_endpoint_that_needs_signatures(self):
        for endpoint in ("", "https://lambda.example.com", "http://127.0.0.1:3000", "http://127.0.0.1:3000/lambda/short"):
            os.environ["AWS_ENDPOINT_URL_LAMBDA"] = endpoint
            self.assertEqual(hearth.durable_options(), {}, endpoint)
        del os.environ["AWS_ENDPOINT_URL_LAMBDA"]
        self.assertEqual(hearth.durable_options(), {})

    def test_checkpoints_share_a_connection_and_have_their_own_client_tokens(self):
        requests = self.script(STORED, STORED, STORED)
        updates = [{"Id": "1", "Payload": '"é"'}]
        self.assertEqual(self.checkpoint(Updates=updates), {"CheckpointToken": "t2"})
        self.checkpoint()
        self.checkpoint(ClientToken="mine")
        first, second, third = (json.loads(request.body) for request in requests)
        self.assertNotEqual(first.pop("ClientToken"), second["ClientToken"])
        self.assertEqual(first, {"CheckpointToken": "t+1=", "Updates": updates})
        self.assertEqual(third["ClientToken"], "mine")
        self.assertEqual((requests[0].method, requests[0].path), ("POST", f"{BASE}/checkpoint"))
        self.assertEqual(len({request.port for request in requests}), 1)

    def test_state_has_datetimes_and_unchanged_payloads(self):
        details = {"Attempt": 1, "Result": '{"StartTimestamp": 1}'}
        requests = self.script((200, {"Operations": [{"StepDetails": {"NextAttemptTimestamp": 2.5, **details}}]}, {}))
        state = self.client.get_durable_execution_state(**REQUEST, Marker=None, MaxItems=1000)
        due = datetime(1970, 1, 1, 0, 0, 2, 500_000, UTC)
        self.assertEqual(state, {"Operations": [{"StepDetails": {"NextAttemptTimestamp": due, **details}}]})
        self.assertEqual((requests[0].method, requests[0].path), ("GET", f"{BASE}/state?CheckpointToken=t%2B1%3D&MaxItems=1000"))

    # aws/aws-durable-execution-sdk-python#571: a missing token tells the SDK that the execution has finished.
    def test_response_without_a_token_reaches_the_sdk(self):
        self.script((200, {}, {}))
        self.assertEqual(self.checkpoint(), {})

    def test_temporary_failure_is_retried_with_the_same_client_token(self):
        for reply in (DROP, TRUNCATED, (200, "<html>", {}), (502, "proxy", {}), failure(429, "TooManyRequestsException", {})):
            requests = self.script(reply, STORED)
            self.assertEqual(self.checkpoint(), {"CheckpointToken": "t2"})
            self.assertEqual(requests[1].body, requests[0].body)

    def test_retries_stop_after_five_attempts(self):
        requests = self.script(*[failure(503, "ServiceException", {"Message": "the store is down"})] * 6)
        self.assertEqual(str(self.error()), "the store is down (503 ServiceException)")
        self.assertEqual(len(requests), 5)

    def test_retry_after_is_respected_within_the_timeout(self):
        self.script(*(failure(429, "TooManyRequestsException", {}, {"retry-after": delay}) for delay in (2, 3600)))
        self.assertEqual(self.error().status, 429)
        [pause] = self.sleep.call_args_list
        self.assertGreaterEqual(pause.args[0], 2)

    def test_error_for_an_unreachable_node_has_no_status_and_hides_the_key(self):
        self.server.shutdown()
        self.server.server_close()
        response = self.error().response
        self.assertIsNone(response["ResponseMetadata"]["HTTPStatusCode"])
        self.assertNotIn(KEY, str(response))

    # aws/aws-durable-execution-sdk-python#721 and #342: the SDK tells these apart by the code and the start of the message.
    def test_rejection_is_not_retried_and_has_the_fields_of_botocore(self):
        code = "InvalidParameterValueException"
        for message in ("Invalid checkpoint token: it was used before", "the payload is too large"):
            requests = self.script(failure(400, code, {"message": message}))
            expected = {"Error": {"Code": code, "Message": f"{message} (400 {code})"}, "ResponseMetadata": {"HTTPStatusCode": 400}}
            self.assertEqual(self.error().response, expected)
            self.assertEqual(len(requests), 1)

    def test_stale_connections_do_not_use_up_the_attempts(self):
        barrier = threading.Barrier(8, timeout=30)

        def hold():
            barrier.wait()
            return STORED

        earlier = self.script(*[hold] * 8)
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda _: self.checkpoint(), range(8)))
        requests = self.script(DROP, STORED)
        self.assertEqual(self.checkpoint(), {"CheckpointToken": "t2"})
        self.assertEqual(len({request.body for request in requests}), 1)
        self.assertEqual([request.port in {old.port for old in earlier} for request in requests], [True, False])

    def test_silent_node_causes_a_timeout(self):
        finished = threading.Event()
        self.addCleanup(finished.set)
        self.script(lambda: finished.wait() and DROP)
        with mock.patch("hearth._SHORT", 0.05):
            self.assertEqual(self.error().code, "timeout")
