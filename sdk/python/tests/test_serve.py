"""Tests `serve` in a process of its own."""

import gzip
import json
import os
import socket
import subprocess
import sys
import time
from http.client import HTTPConnection
from pathlib import Path

from .test_client import NO_CONTENT, ScriptedTest, failure

HERE = Path(__file__).parent
STOPPABLE = b"HTTP/1.1 102 Processing\r\nx-hearth-stoppable: true\r\n\r\n"


class BlockingHandlerTest(ScriptedTest):
    function = "blocking"

    def spawn(self, function):
        with socket.create_server(("127.0.0.1", 0)) as unused:
            self.port = unused.getsockname()[1]
        env = {**os.environ, "HOST": "127.0.0.1", "PORT": str(self.port), "HEARTH_FUNCTION": function, "PYTHONPATH": str(HERE.parent)}
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        self.process = self.enterContext(subprocess.Popen([sys.executable, HERE / "handlers.py"], env=env, text=True, **pipes))
        self.addCleanup(self.process.kill)

    def start(self):
        self.spawn(self.function)
        self.wait_listening(True)
        self.connection = HTTPConnection("127.0.0.1", self.port, timeout=20)
        self.addCleanup(self.connection.close)

    def wait_listening(self, expected):
        deadline = time.monotonic() + 20
        while time.monotonic() < deadline:
            with socket.socket() as probe:
                if (probe.connect_ex(("127.0.0.1", self.port)) == 0) == expected:
                    return
            time.sleep(0.01)
        self.fail(f"listening did not become {expected}")

    def post(self, body, headers=None):
        self.connection.request("POST", "/", body, headers or {})
        response = self.connection.getresponse()
        return response.status, json.load(response), response.headers["retry-after"]

    def start_job(self, name, payload):
        """Sends a job, and returns the connection from which its response can be read."""
        connection = HTTPConnection("127.0.0.1", self.port, timeout=20)
        self.addCleanup(connection.close)
        connection.request("POST", "/", json.dumps(payload), {"x-hearth-stop-token": f"token-{name}", "x-hearth-invocation": name})
        self.assertEqual(connection.sock.recv(len(STOPPABLE)), STOPPABLE)
        return connection

    def stop_job(self, name):
        self.connection.request(
            "POST", "/.hearth/stop", headers={"x-hearth-stop-token": f"token-{name}", "x-hearth-stop-reason": "timeout"}
        )
        with self.connection.getresponse() as response:
            self.assertEqual(response.status, 204)

    def test_stop_ends_only_its_own_run(self):
        self.start()
        jobs = [self.start_job(name, "until stopped") for name in "ab"]
        for name in ("unknown", "a", "a"):
            self.stop_job(name)
        self.assertEqual(json.load(jobs[0].getresponse()), "cleaned up")
        jobs[1].sock.settimeout(0.1)
        self.assertRaises(TimeoutError, jobs[1].sock.recv, 1)
        jobs[1].sock.settimeout(20)
        self.stop_job("b")
        self.assertEqual(json.load(jobs[1].getresponse()), "cleaned up")

    def test_last_progress_is_stored_before_the_response(self):
        self.start()
        job = {"x-hearth-invocation": "e1", "x-hearth-attempt": "2"}
        requests = self.script(NO_CONTENT, NO_CONTENT)
        self.assertEqual(self.post('"progress"', job)[0], 500)
        self.assertLessEqual(len(requests), 2)
        last = requests[-1]
        self.assertEqual((last.method, last.path, last.body), ("PUT", "/v1/spaces/team/executions/e1/progress?attempt=2", b"1000"))
        # The next attempt has nothing left to report, and a synchronous call has no place for it.
        requests = self.script()
        self.post('"progress"', {**job, "x-hearth-progress": "MTAwMA=="})
        self.post('"progress"')
        self.assertEqual(requests, [])
        self.script(*[failure(403, "forbidden;gateway")] * 2)
        self.assertIn("after the progress", self.post('"progress"', job)[1]["error"])

    def test_lines_are_marked_once_the_node_removes_marks(self):
        self.start()
        self.post('"log"', {"x-hearth-invocation": "old"})
        self.start_job("a", "log").getresponse().read()
        self.post('"odd error"', {"x-hearth-invocation": "b"})
        self.process.terminate()
        output, errors = (text.replace("\x1b_hearth:", "<").replace("\x1b\\", ">") for text in self.process.communicate(timeout=20))
        self.assertEqual(output, "one line é\nunfinished\n<a>one line é\n<a>unfinished\nstopped\n")
        self.assertRegex(errors, r"\Atwo\nlines\n<a>two\n<a>lines\n<b>Traceback.*\n(<b>.*\n)+\Z")

    def test_bytes_are_returned_as_bytes(self):
        self.start()
        self.connection.request("POST", "/", '"bytes"')
        response = self.connection.getresponse()
        self.assertEqual((response.read(), response.headers["content-type"]), (b"abc", "application/octet-stream; charset=binary"))

    def test_outcomes_have_their_status(self):
        self.start()
        for payload, status, text, delay in [
            # inngest/inngest-js#209: a permanent error was retried.
            ("permanent", 422, "no such order", None),
            ("later", 503, "delay", "2"),
            # celery/billiard#275, celery/celery#10672: SystemExit and CancelledError were not reported.
            ("exit", 500, "SystemExit: giving up", None),
            ("cancelled", 500, "CancelledError", None),
            # celery/celery#422: an exception that could not be serialised hid the failure.
            ("odd error", 500, "ValueError: <class 'object'>", None),
            ("odd result", 422, "result is not JSON", None),
        ]:
            with self.subTest(payload):
                found, body, found_delay = self.post(json.dumps(payload))
                self.assertEqual((found, found_delay), (status, delay))
                self.assertIn(text, body["error"])
        self.assertEqual(self.post('"loops"')[1], int(self.function != "blocking"))
        self.process.terminate()
        self.assertIn("handlers.py", self.process.communicate(timeout=20)[1])

    def test_payload_and_context_are_decoded(self):
        self.start()
        for body, headers, expected in [
            (b"", {}, "None"),
            ("é".encode(), {"content-type": "text/plain; charset=utf-8"}, "'é'"),
            (b"\xff", {"content-type": "image/png"}, "b'\\xff'"),
            (gzip.compress(b"[1]"), {"content-encoding": "gzip"}, "[1]"),
        ]:
            self.assertEqual(self.post(body, headers)[:2], (200, expected))
        # restatedev/sdk-typescript#427: invalid input was retried.
        self.assertEqual(self.post("{")[0], 422)
        headers = {"ce-id": "e1", "ce-type": "hearth.invocation", "x-hearth-attempt": "2", "x-hearth-group": "%C3%A9"}
        context = self.post('"context"', {**headers, "x-hearth-timeout-ms": "600000"})[1]
        self.assertEqual([context[name] for name in ("id", "attempt", "group", "event_type")], ["e1", 2, "é", None])
        self.assertAlmostEqual(context["deadline"], time.time() + 600, delta=30)

    # openfaas/templates#305: SIGTERM interrupted requests. GoogleCloudPlatform/functions-framework-nodejs#287 and #704:
    # stopping was slow, and the program could not clean up.
    def test_sigterm_waits_for_handlers_but_not_idle_connections(self):
        self.start()
        self.enterContext(socket.create_connection(("127.0.0.1", self.port)))
        self.connection.request("POST", "/", '"hold"')
        self.assertEqual(self.process.stdout.readline(), "running\n")
        self.process.terminate()
        self.wait_listening(False)
        output, _ = self.process.communicate("done", timeout=20)
        self.assertEqual((json.load(self.connection.getresponse()), output, self.process.returncode), ("done", "stopped\n", 0))

    def test_unknown_function_fails_at_start(self):
        self.spawn("report")
        self.assertIn("'report', expected the name of a handler: blocking, async-one", self.process.communicate(timeout=20)[1])
        self.assertEqual(self.process.returncode, 1)


class AsyncHandlerTest(BlockingHandlerTest):
    function = "async-one"
