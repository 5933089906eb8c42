// Tests `map` against a server that keeps jobs as a node does.

import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import * as hearth from "../hearth.js";
import { DROP, failure, ok, requests, script } from "./node.js";

const FULL = { error: { status: 503, code: "overloaded", message: "the queue is full" } };
const collect = (payloads, options) => Array.fromAsync(hearth.map("f", payloads, options));
const batches = () => requests.flatMap(({ body }) => (JSON.parse(body).items ? [JSON.parse(body).items.map((item) => item.payload)] : []));
const jobs = new Map();

/** A job's ID is its key, and its result is its payload. Each read finishes the later half of the jobs that it asks for. */
function respond({ path, body }) {
  const { items, ids } = JSON.parse(body);
  if (path === "/invoke/batch") return body.length > 800_000 ? failure(413, "too_large;gateway") : [202, { results: items.map(accept) }];
  if (path !== "/v1/spaces/team/executions/results" || ids.length > 1000) return failure(400, "invalid_request;gateway");
  const ended = ids.slice(ids.length >> 1).filter((id) => jobs.get(id) !== "endless");
  const { missing = [], finished = [] } = Object.groupBy(ended, (id) => (jobs.get(id) === "removed" ? "missing" : "finished"));
  return ok({ finished: finished.map(record), missing });
}

function accept({ idempotency_key, payload }) {
  jobs.set(idempotency_key, payload);
  return { execution: idempotency_key };
}

function record(id) {
  if (jobs.get(id) === "bad") return { id, status: "failed", error: { code: "function_failed", message: "no" } };
  return { id, status: "succeeded", result: { value: jobs.get(id) } };
}

const normal = Array(1000).fill(respond);
beforeEach(() => {
  jobs.clear();
  script(...normal);
});

test("results are in order, and read in bulk", async () => {
  const numbers = Array.from({ length: 2500 }, (_, number) => number);
  assert.deepEqual(await collect(numbers, { inFlight: 1500 }), numbers);
  assert.ok(requests.length < 100, `${requests.length} requests`);
  assert.ok(batches().every((batch) => batch.length <= 1000));
  assert.deepEqual(await collect([]), []);
});

// python/cpython#74508: Executor.map read its whole input first.
test("an endless input is read only ahead by the limit, and closed", async () => {
  let isClosed = false;
  function* numbers() {
    try {
      for (let number = 0; ; number++) yield number;
    } finally {
      isClosed = true;
    }
  }
  for await (const count of hearth.map("f", numbers(), { inFlight: 4 })) {
    assert.ok(jobs.size <= count + 4, `${jobs.size} jobs at ${count}`);
    if (count === 20) break;
  }
  assert.ok(isClosed);
  await assert.rejects(collect([1], { inFlight: 0 }), /inFlight is 0/);
});

test("a slow input is queued before it ends", async () => {
  async function* payloads() {
    yield sleep(110, 1);
    yield jobs.size;
  }
  assert.deepEqual(await collect(payloads()), [1, 1]);
});

// modal-labs/modal-client#2939: an exception in the input made the call hang.
test("a failure of the input follows the earlier results", async () => {
  for (const payloads of [["1", "{"].values().map((text) => JSON.parse(text)), [1, globalThis, 3]]) {
    const results = hearth.map("f", payloads, { returnErrors: true });
    assert.equal((await results.next()).value, 1);
    await assert.rejects(results.next(), /JSON/);
  }
});

// taskforcesh/bullmq#85: waiting for a job that was removed never ended.
test("errors are thrown in order, or returned", async () => {
  const results = hearth.map("f", [1, "bad", 3]);
  assert.equal((await results.next()).value, 1);
  await assert.rejects(results.next(), { code: "function_failed" });
  const [bad, removed, last] = await collect(["bad", "removed", null], { returnErrors: true });
  assert.deepEqual([bad.code, removed.code, last], ["function_failed", "not_found", null]);
});

test("a timeout and a rejected request are thrown despite returnErrors", async () => {
  await assert.rejects(collect(["endless"], { returnErrors: true, timeoutMs: 50 }), { code: "timeout", mayHaveRun: true });
  script(failure(404, "not_found;gateway"));
  await assert.rejects(collect([1], { returnErrors: true }), { code: "not_found" });
});

test("lost responses create no second job", async () => {
  const lose = (request) => respond(request) && DROP;
  script(lose, respond, lose, ...normal);
  assert.deepEqual([await collect([1, 2]), jobs.size], [[1, 2], 2]);
});

test("only the same key shares jobs", async () => {
  for (const key of [undefined, undefined, 7, 7]) await collect([1], { key });
  assert.deepEqual([jobs.size, jobs.get("7-0")], [3, 1]);
});

test("jobs that a full queue rejects are sent again", async (context) => {
  const warn = context.mock.method(console, "warn", () => {});
  script(({ body }) => [207, { results: [FULL, accept(JSON.parse(body).items[1])] }], ...normal);
  assert.deepEqual(await collect([1, 2]), [1, 2]);
  assert.match(warn.mock.calls[0].arguments[0], /the queue is full/);
  assert.deepEqual(batches(), [[1, 2], [1]]);
});

test("only the payload that is too large fails", async () => {
  const results = await collect([1, "x".repeat(900_000), "y".repeat(500_000), "z".repeat(500_000)], { returnErrors: true });
  assert.deepEqual(
    results.map((result) => result.status),
    [undefined, 413, undefined, undefined],
  );
});
