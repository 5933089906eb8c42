// Tests the client against a server with scripted responses.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";

import * as hearth from "../hearth.js";
import { DROP, failure, ok, requests, script, SILENCE, url } from "./node.js";

const ACCEPTED = [202, { execution: "e1", status: "queued" }];
const callback = (id, fields) => ({ id, callbackId: id, status: "STARTED", ...fields });
const jobs = (length) => Array.from({ length }, (_, payload) => ({ payload }));
const WORKFLOW = ok({ executions: [{ id: "w1", status: "running" }] });

test("a call uses the token, space and trace", async () => {
  script(ok({ result: 6 }), ok({ result: "/w==", encoding: "base64" }));
  const incoming = { traceparent: "00-a-b-01", tracestate: "a\r\nb: c", cookie: "private" };
  assert.equal(await hearth.trace(incoming, () => hearth.invoke("words", "é")), 6);
  assert.deepEqual(await hearth.invoke("image"), Buffer.from([255]));
  const { authorization, space, traceparent, tracestate, cookie } = requests[0].headers;
  assert.deepEqual([authorization, space, traceparent, tracestate, cookie], ["Bearer t", "team", "00-a-b-01", undefined, undefined]);
  assert.deepEqual(JSON.parse(requests[0].body), { function_name: "words", payload: "é" });
  assert.equal(requests[1].headers.traceparent, undefined);
});

test("a client with a URL ignores the environment", async () => {
  script(ACCEPTED);
  await new hearth.Client({ url: `${url}/` }).enqueue("f");
  assert.deepEqual([requests[0].path, requests[0].headers.authorization, requests[0].headers.space], ["/invoke", undefined, "default"]);
});

test("missing configuration is named", async () => {
  delete process.env.HEARTH_SPACE;
  await assert.rejects(hearth.result("e1"), /HEARTH_SPACE/);
  delete process.env.HEARTH_URL;
  await assert.rejects(hearth.enqueue("f"), /HEARTH_FUNCTIONS_API/);
  await assert.rejects(hearth.emit("e"), /HEARTH_EVENTS_API/);
});

// triggerdotdev/trigger.dev#2256: the client's retries created duplicate runs.
test("a call that may have run is not repeated", async () => {
  const ambiguous = [DROP, [503, "proxy"], failure(502, "interrupted;peer"), failure(504, "deadline_exceeded;gateway")];
  const cases = [hearth.invoke, hearth.enqueue, hearth.emit].flatMap((call) => ambiguous.map((reply) => [call, reply]));
  for (const [call, reply] of [...cases, [hearth.enqueue, failure(503, "store_unavailable;queue")]]) {
    script(reply);
    await assert.rejects(call("f"), { mayHaveRun: true });
    assert.equal(requests.length, 1);
  }
});

test("a rejected call is retried, unless the delay exceeds the timeout", async () => {
  script(failure(429, "rate_limited;gateway"), failure(503, "overloaded;queue"), ACCEPTED);
  assert.equal(await hearth.enqueue("f"), "e1");
  script(failure(503, "draining;gateway"), ok({ result: 1 }));
  assert.equal(await hearth.invoke("f", null, { timeoutMs: Infinity }), 1);
  script(failure(429, "rate_limited;gateway", { "retry-after": "3600" }));
  await assert.rejects(hearth.enqueue("f"), { code: "rate_limited", mayHaveRun: false, retryAfterMs: 3_600_000 });
});

test("a refused connection ran nothing, so the next node is tried, but a silent node may have", async () => {
  const closed = createServer();
  await once(closed.listen(0, "127.0.0.1"), "listening");
  const closedUrl = `http://127.0.0.1:${closed.address().port}`;
  const client = new hearth.Client({ url: closedUrl });
  await once(closed.close(), "close");
  await assert.rejects(client.invoke("f", null, { timeoutMs: 200 }), { code: "unreachable", mayHaveRun: false });
  script(ACCEPTED, ACCEPTED);
  const both = new hearth.Client({ url: [closedUrl, url] });
  assert.deepEqual([await both.enqueue("f"), await both.enqueue("f")], ["e1", "e1"]);
  script(SILENCE);
  await assert.rejects(hearth.invoke("f", null, { timeoutMs: 1000 }), { code: "timeout", mayHaveRun: true });
});

test("a key makes a retry safe", async () => {
  script(DROP, failure(503, "store_unavailable;store"), ACCEPTED);
  assert.equal(await hearth.enqueue("f", null, { key: "k" }), "e1");
  assert.deepEqual(
    requests.map(({ body }) => JSON.parse(body).idempotency_key),
    ["k", "k", "k"],
  );
  script(DROP, failure(403, "forbidden;gateway"));
  await assert.rejects(hearth.enqueue("f", null, { key: "k" }), { code: "forbidden", mayHaveRun: true });
});

// hey-api/hey-api#3200, AltimateAI/altimate-code#1119: an empty or HTML response caused a bare parse error.
// restatedev/sdk-typescript#395: the client's error class was not exported.
test("a foreign response is an error", async () => {
  for (const reply of [ok("<html>"), ok(""), [302, "", { location: "/login" }]]) {
    script(reply);
    await assert.rejects(hearth.enqueue("f"), (error) => error instanceof hearth.HearthError && error.code === "unexpected_response");
  }
});

// taskforcesh/bullmq#458: a bulk add ignored the jobs' IDs.
test("a batch passes the options of each job", async () => {
  script(DROP, [202, { results: [{ execution: "a" }, { execution: "a" }] }]);
  const job = { payload: 0, key: "k", group: "g", delayMs: 1500 };
  assert.deepEqual(await hearth.enqueueMany("f", [job, job]), ["a", "a"]);
  assert.deepEqual(JSON.parse(requests[1].body).items[1], { payload: 0, idempotency_key: "k", group: "g", delay_seconds: 1.5 });
  assert.deepEqual(await hearth.enqueueMany("f", []), []);
});

// taskforcesh/bullmq#3451: a batch was not atomic, and callers could not tell.
test("a rejected item throws with the accepted ones", async () => {
  const rejected = { error: { status: 429, code: "rate_limited", message: "full", retry_after_seconds: 2 } };
  script([207, { results: [{ execution: "a" }, rejected, { execution: "c", status: "cancelled" }] }]);
  const error = await hearth.enqueueMany("f", jobs(3)).catch((error) => error);
  assert.deepEqual([[...error.accepted], error.mayHaveRun, error.retryAfterMs], [[[0, "a"]], true, 2000]);
  assert.deepEqual(
    [...error.rejected].map(([index, { code }]) => `${index} ${code}`),
    ["1 rate_limited", "2 cancelled"],
  );
});

// taskforcesh/bullmq#1222: more than 1,000 jobs were dropped silently.
test("a large batch is split, and stops at a failure", async () => {
  script([202, { results: jobs(1000).map(({ payload }) => ({ execution: String(payload) })) }], DROP);
  const { accepted, rejected } = await hearth.enqueueMany("f", jobs(2001)).catch((error) => error);
  assert.deepEqual([requests.length, accepted.size, rejected.size], [2, 1000, 1001]);
  assert.deepEqual([rejected.get(1999).mayHaveRun, rejected.get(2000).mayHaveRun, rejected.get(2000).code], [true, false, "not_sent"]);
});

// triggerdotdev/trigger.dev#3560: a long key caused an unexplained error.
test("invalid input is rejected before it is sent", async () => {
  for (const key of ["", "k".repeat(256), "a\r\nb: c", "é", 2 ** 53, true]) {
    for (const call of [hearth.enqueue, hearth.emit]) await assert.rejects(call("f", null, { key }), /key (or group )?is/);
  }
  for (const type of ["a\r\nb: c", "invoke", ""]) await assert.rejects(hearth.emit(type), /the event type is/);
  await assert.rejects(hearth.enqueue("f", null, { delayMs: NaN }), /delayMs is NaN/);
  await assert.rejects(hearth.enqueueMany("f", [{ order: 7 }]), /expected an object with a payload/);
  await assert.rejects(hearth.enqueueMany("f", [...jobs(1000), { payload: globalThis }]), /circular/);
  assert.deepEqual(requests, []);
});

test("text in headers and paths is escaped", async (context) => {
  const warn = context.mock.method(console, "warn", () => {});
  script([202, "", { "x-hearth-warning": "no subscribers" }], failure(404, "not_found;gateway"));
  await hearth.emit("order.placed", null, { key: ' "k" ', group: "é\r\n%" });
  assert.match(warn.mock.calls[0].arguments[0], /no subscribers/);
  assert.deepEqual([requests[0].headers["idempotency-key"], requests[0].headers["ce-partitionkey"]], ['" "k" "', "%C3%A9%0D%0A%25"]);
  await assert.rejects(hearth.result("../a?b"), { code: "not_found" });
  assert.equal(requests[1].path, "/v1/spaces/team/executions/..%2Fa%3Fb?wait=20000ms");
});

test("result waits for a final status", async () => {
  script(ok({ status: "queued" }), DROP, ok({ status: "succeeded", result: { value: 0 } }));
  assert.equal(await hearth.result("e1"), 0);
  for (const [execution, code] of [
    [{ status: "failed", error: { code: "function_failed", message: "no" } }, "function_failed"],
    [{ status: "cancelled" }, "cancelled"],
    [{ status: "succeeded", result: { value: "ab", truncated: true } }, "result_incomplete"],
    [{ status: "running" }, "timeout"],
  ]) {
    script(ok(execution));
    await assert.rejects(hearth.result("e1", { timeoutMs: 0 }), { code });
  }
});

test("a large result is downloaded", async () => {
  for (const [fields, body, expected] of [
    [{ contentType: "application/json; charset=utf-8" }, "[9007199254740993]", [9007199254740993n]],
    [{ contentType: "application/octet-stream" }, "é", "é"],
    [{ encoding: "base64" }, "abc", Buffer.from("abc")],
  ]) {
    script(ok({ status: "succeeded", result: { value: "", truncated: true, url: "/elsewhere", ...fields } }), ok(body));
    assert.deepEqual(await hearth.result("e1"), expected);
    assert.equal(requests[1].path, "/v1/spaces/team/executions/e1/result");
  }
});

test("status and cancel", async () => {
  const cancelled = { status: "cancelled", attemptsMade: 2, error: { message: "stopped" } };
  script(ok({ status: "running", attemptsMade: 2, progress: { done: 3 } }), DROP, ok(cancelled));
  assert.deepEqual(await hearth.status("e1"), { status: "running", isFinished: false, attempts: 2, progress: { done: 3 }, error: null });
  assert.deepEqual(await hearth.cancel("e1"), { status: "cancelled", isFinished: true, attempts: 2, progress: null, error: "stopped" });
  assert.equal(requests[2].method, "DELETE");
});

// taskforcesh/bullmq#447: a job could not contain a bigint.
test("large integers stay exact in both directions", async () => {
  const numbers = '[1234567890123456789,-9007199254740992,9007199254740991,1e21,1234567890123456.5," 1234567890123456789"]';
  script(ok(`{"result":${numbers}}`), ACCEPTED);
  const expected = [1234567890123456789n, -9007199254740992n, 9007199254740991, 1e21, 1234567890123456.5, " 1234567890123456789"];
  assert.deepEqual(await hearth.invoke("f", { id: 2n ** 64n }), expected);
  assert.match(requests[0].body, /"payload":{"id":18446744073709551616}/);
  await hearth.enqueue("f", null, { key: 2n ** 64n, group: 7 });
  assert.match(requests[1].body, /"idempotency_key":"18446744073709551616","group":"7"/);
});

test("the context of a test keeps the last progress", () => {
  const context = hearth.createContext();
  context.progress("é".repeat(2047));
  assert.throws(() => context.progress("é".repeat(2048)), /4098 bytes/);
  assert.deepEqual([context.lastProgress.length, context.signal.aborted], [2047, false]);
});

test("a callback is awaited, and found on a later page", async () => {
  const first = ok({ operations: [callback("c1", { name: "other" }), callback("c2", { name: "approval", discarded: true })], next: 2 });
  const second = ok({ operations: [{ id: "p", subType: "WaitForCallback", name: "approval" }, callback("c3", { parentId: "p" })] });
  script(WORKFLOW, failure(404, "not_found;gateway"), WORKFLOW, first, second, [204, ""]);
  await hearth.completeCallback("order:live", "A-17", "approval", { ok: true });
  assert.match(requests[0].path, /\?function=order&name=A-17&/);
  assert.match(requests[4].path, /&after=2$/);
  assert.deepEqual([requests[5].path, requests[5].body], ["/v1/spaces/team/executions/callbacks/c3/succeed", '{"ok":true}']);
});

test("a missing or ambiguous callback is an error", async () => {
  for (const [next, code] of [
    [[ok({ executions: [] })], "not_found"],
    [[ok({ executions: [{ id: "w1", status: "failed" }] }), ok({ operations: [] })], "not_found"],
    [[WORKFLOW, ok({ operations: [callback("c1", { name: "a" }), callback("c2", { name: "a" })] })], "conflict"],
    [[WORKFLOW, ok({ operations: [] })], "timeout"],
  ]) {
    script(...next);
    await assert.rejects(hearth.failCallback("order", "k", "a", "no", { timeoutMs: 0 }), { code });
  }
});

test("fake records calls without a node", async () => {
  const action = async () => {
    assert.equal(await hearth.result(await hearth.enqueue("words", new Date(0), { key: "k" })), 6);
    await hearth.completeCallback("order", "A-17", "approval", "Ada");
    await assert.rejects(hearth.invoke("down"), { code: "function_busy" });
  };
  assert.deepEqual(await hearth.fake(action, { words: 6, down: new hearth.HearthError("busy", "function_busy") }), [
    { method: "enqueue", name: "words", payload: "1970-01-01T00:00:00.000Z", key: "k" },
    { method: "completeCallback", name: "order", payload: "Ada", key: "A-17", callback: "approval" },
  ]);
  assert.deepEqual(requests, []);
});

test("fake maps and cancels", async () => {
  const action = async () => {
    assert.deepEqual(await Array.fromAsync(hearth.map("words", ["a", "b"], { key: "k" })), [6, 6]);
    assert.equal((await Array.fromAsync(hearth.map("down", [1], { returnErrors: true })))[0].code, "function_busy");
    const job = await hearth.enqueue("words");
    assert.deepEqual([(await hearth.status(job)).status, (await hearth.cancel(job)).status], ["succeeded", "cancelled"]);
    await assert.rejects(hearth.result(job), { code: "cancelled" });
  };
  const calls = await hearth.fake(action, { words: 6, down: new hearth.HearthError("busy", "function_busy") });
  assert.deepEqual([calls[1], calls[3].method], [{ method: "enqueue", name: "words", payload: "b", key: "k-1" }, "cancel"]);
});
