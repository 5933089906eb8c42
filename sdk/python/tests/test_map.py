"""Tests `map` against a server that keeps jobs as a node does."""

import asyncio
import itertools
import json
import time
from unittest import mock

import hearth

from .test_client import DROP, ScriptedTest, failure, ok

FULL = {"error": {"status": 503, "code": "overloaded", "message": "the queue is full"}}


class MapTest(ScriptedTest):
    """A job's ID is its key, and its result is its payload. Each read finishes the later half of the jobs that it asks for."""

    def setUp(self):
        super().setUp()
        self.jobs = {}
        self.body_max = 6 << 20
        self.requests = self.script(*[self.respond] * 1000)

    def respond(self, request):
        body = json.loads(request.body)
        if request.path == "/invoke/batch":
            if len(request.body) > self.body_max:
                return failure(413, "too_large;gateway")
            return 202, {"results": [self.accept(item) for item in body["items"]]}, {}
        self.assertEqual(request.path, "/v1/spaces/team/executions/results")
        ids = body["ids"]
        self.assertLessEqual(len(ids), 1000)
        ended = [id for id in ids[len(ids) // 2 :] if self.jobs[id] != "endless"]
        missing = [id for id in ended if self.jobs[id] == "removed"]
        return ok({"finished": [self.record(id) for id in ended if id not in missing], "missing": missing})

    def accept(self, item):
        self.jobs[item["idempotency_key"]] = item["payload"]
        return {"execution": item["idempotency_key"]}

    def record(self, id):
        if self.jobs[id] == "bad":
            return {"id": id, "status": "failed", "error": {"code": "function_failed", "message": "no"}}
        return {"id": id, "status": "succeeded", "result": {"value": self.jobs[id], "bytes": 1 << 30 if self.jobs[id] == "huge" else 1}}

    def batches(self):
        return [[item["payload"] for item in json.loads(r.body)["items"]] for r in self.requests if r.path == "/invoke/batch"]

    def test_results_are_in_order_and_read_in_bulk(self):
        self.assertEqual(list(hearth.map("f", range(2500), in_flight=1500)), list(range(2500)))
        self.assertLess(len(self.requests), 100)
        self.assertLessEqual(max(len(batch) for batch in self.batches()), 1000)
        self.assertEqual(list(hearth.map("f", [])), [])

    # python/cpython#74508: Executor.map read its whole input first.
    def test_endless_input_is_read_only_ahead_by_the_limit(self):
        numbers = itertools.count()
        for count, _ in enumerate(itertools.islice(hearth.map("f", numbers, in_flight=4), 20)):
            self.assertLessEqual(len(self.jobs), count + 4)
        self.assertLessEqual(next(numbers), 24)
        self.assertRaisesRegex(ValueError, "in_flight is 0", list, hearth.map("f", [1], in_flight=0))

    def test_slow_input_is_queued_before_it_ends(self):
        def payloads():
            time.sleep(0.11)
            yield 1
            yield len(self.jobs)

        self.assertEqual(list(hearth.map("f", payloads())), [1, 1])

    # modal-labs/modal-client#2939: an exception in the input made the call hang.
    def test_failure_of_the_input_follows_the_earlier_results(self):
        for payloads, kind in [((1 // n for n in (1, 0)), ZeroDivisionError), ([1, {2}, 3], TypeError)]:
            results = hearth.map("f", payloads, return_errors=True)
            self.assertEqual(next(results), 1)
            self.assertRaises(kind, next, results)

    # taskforcesh/bullmq#85: waiting for a job that was removed never ended.
    def test_errors_are_raised_in_order_or_returned(self):
        results = hearth.map("f", [1, "bad", 3])
        self.assertEqual(next(results), 1)
        self.assertEqual(self.error(next, results).code, "function_failed")
        bad, removed, last = hearth.map("f", ["bad", "removed", None], return_errors=True)
        self.assertEqual((bad.code, removed.code, last), ("function_failed", "not_found", None))

    def test_timeout_and_rejected_request_are_raised_despite_return_errors(self):
        error = self.error(list, hearth.map("f", ["endless"], return_errors=True, timeout=0.05))
        self.assertEqual((error.code, error.may_have_run), ("timeout", True))
        self.script(failure(404, "not_found;gateway"))
        self.assertEqual(self.error(list, hearth.map("f", [1], return_errors=True)).code, "not_found")

    def test_lost_responses_create_no_second_job(self):
        def lose(request):
            self.respond(request)
            return DROP

        self.script(*[lose] * 6, self.respond, lose, failure(502, "interrupted;peer"), self.respond, self.respond)
        with self.assertLogs("hearth"):
            self.assertEqual(list(hearth.map("f", [1, 2])), [1, 2])
        self.assertEqual(len(self.jobs), 2)

    def test_only_the_same_key_shares_jobs(self):
        for key in (None, None, 7, 7):
            list(hearth.map("f", [1], key=key))
        self.assertEqual((len(self.jobs), self.jobs["7-0"]), (3, 1))

    def test_jobs_that_a_full_queue_rejects_are_sent_again(self):
        self.sleep.side_effect = time.sleep
        self.server.replies[0] = lambda request: (207, {"results": [FULL, self.accept(json.loads(request.body)["items"][1])]}, {})
        with self.assertLogs("hearth") as logs:
            self.assertEqual(list(hearth.map("f", [1, 2])), [1, 2])
        self.assertIn("the queue is full", logs.output[0])
        self.assertEqual(self.batches(), [[1, 2], [1]])

    def test_large_payloads_are_bounded_by_bytes(self):
        self.enterContext(mock.patch.multiple(hearth, _MAP_BATCH_BYTES=2500, _MAP_BYTES_MAX=5000))
        for count, _ in enumerate(hearth.map("f", ["x" * 1000] * 12)):
            self.assertLessEqual(len(self.jobs), count + 5)
        self.assertEqual((len(self.jobs), max(len(batch) for batch in self.batches())), (12, 2))

    def test_large_unread_results_hold_back_further_jobs(self):
        results = hearth.map("f", [0, 1, 2, "huge", 4, 5], in_flight=4)
        self.assertEqual((list(itertools.islice(results, 4)), len(self.jobs)), ([0, 1, 2, "huge"], 4))
        self.assertEqual(list(results), [4, 5])

    def test_only_the_payload_that_is_too_large_fails(self):
        self.body_max = 2000
        results = hearth.map("f", [1, "x" * 3000, "y" * 1500, "z" * 1500], return_errors=True)
        self.assertEqual([getattr(result, "status", None) for result in results], [None, 413, None, None])

    def test_async_client_reads_async_input(self):
        async def payloads():
            for number in range(10):
                await asyncio.sleep(0)
                yield number

        async def collect():
            # A blocking call works inside a running loop too.
            return [result async for result in hearth.aio.map("f", payloads(), in_flight=3)], list(hearth.map("f", range(10)))

        self.assertEqual(asyncio.run(collect()), (list(range(10)),) * 2)
