// Tests `serve` in a process of its own.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { request } from "node:http";
import { connect, createServer } from "node:net";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { gzipSync } from "node:zlib";

import { failure, requests, script, url } from "./node.js";

const BOUNDED = { timeout: 60_000 };

async function start(context, name = "run-one") {
  const unused = createServer();
  await once(unused.listen(0, "127.0.0.1"), "listening");
  const { port } = unused.address();
  await once(unused.close(), "close");
  const env = { HOST: "127.0.0.1", PORT: port, HEARTH_FUNCTION: name, HEARTH_URL: url, HEARTH_SPACE: "team" };
  const child = spawn(process.execPath, [fileURLToPath(new URL("handlers.js", import.meta.url))], { env });
  context.after(() => child.kill("SIGKILL"));
  const post = async (body, headers) => {
    const response = await fetch(`http://127.0.0.1:${port}/`, {
      method: "POST",
      body,
      headers: { "content-type": "application/json", ...headers },
    });
    return [response.status, await response.json(), response.headers.get("retry-after")];
  };
  return { child, port, post, exited: once(child, "exit"), log: text(child.stderr) };
}

async function waitListening(port, expected) {
  for (const deadline = Date.now() + 20_000; Date.now() < deadline; await sleep(10)) {
    const probe = connect(port, "127.0.0.1");
    const isListening = await once(probe, "connect").then(Boolean, () => false);
    probe.destroy();
    if (isListening === expected) return;
  }
  assert.fail(`listening did not become ${expected}`);
}

/** Sends a job, and waits until the program has declared that it can stop it. */
async function startJob(port, name, payload) {
  const headers = { "x-hearth-stop-token": `token-${name}`, "x-hearth-invocation": name };
  const job = request({ host: "127.0.0.1", port, method: "POST", headers, agent: false }).end(JSON.stringify(payload));
  const status = once(job, "response").then(([response]) => response.resume().statusCode);
  const [interim] = await once(job, "information");
  assert.deepEqual([interim.statusCode, interim.headers["x-hearth-stoppable"]], [102, "true"]);
  return { status };
}

test("a stop ends only its own run", BOUNDED, async (context) => {
  const { child, port, log } = await start(context);
  await waitListening(port, true);
  const stop = async (name) => {
    const headers = { "x-hearth-stop-token": `token-${name}`, "x-hearth-stop-reason": "cancelled" };
    assert.equal((await fetch(`http://127.0.0.1:${port}/.hearth/stop`, { method: "POST", headers })).status, 204);
  };
  const [first, second] = [await startJob(port, "a", "until stopped"), await startJob(port, "b", "until stopped")];
  for (const name of ["unknown", "a", "a"]) await stop(name);
  assert.equal(await first.status, 499);
  assert.equal(await Promise.race([second.status, sleep(100, "running")]), "running");
  await stop("b");
  assert.equal(await second.status, 499);
  child.kill();
  assert.equal(await log, "");
});

test("the last progress is stored before the response", BOUNDED, async (context) => {
  const { port, post } = await start(context);
  await waitListening(port, true);
  const job = { "x-hearth-invocation": "e1", "x-hearth-attempt": "2" };
  script([204, ""], [204, ""]);
  assert.equal((await post('"progress"', job))[0], 500);
  assert.deepEqual(
    requests.map(({ method, path, body }) => `${method} ${path} ${body}`),
    ["1", "1000"].map((body) => `PUT /v1/spaces/team/executions/e1/progress?attempt=2 ${body}`),
  );
  // The next attempt has nothing left to report, and a synchronous call has no place for it.
  script();
  await post('"progress"', { ...job, "x-hearth-progress": btoa("1000") });
  await post('"progress"');
  assert.deepEqual(requests, []);
  script(failure(403, "forbidden;gateway"), failure(403, "forbidden;gateway"));
  assert.match((await post('"progress"', job))[1].error, /after the progress/);
});

test("lines are marked once the node removes marks", BOUNDED, async (context) => {
  const { child, port, post, log } = await start(context);
  const output = text(child.stdout);
  await waitListening(port, true);
  await post('"log"', { "x-hearth-invocation": "old" });
  const job = await startJob(port, "a", "log");
  await job.status;
  await post('"permanent"', { "x-hearth-invocation": "b" });
  child.kill();
  const readable = (lines) => lines.replaceAll("\x1b_hearth:", "<").replaceAll("\x1b\\", ">");
  assert.equal(readable(await output), "one line é\nunfinished\n<a>one line é\n<a>unfinished\nstopped\n");
  assert.match(readable(await log), /^two\nlines\n<a>two\n<a>lines\n<b>PermanentError.*\n(<b>.*\n)+$/);
});

test("bytes and large integers are returned unchanged", BOUNDED, async (context) => {
  const { port } = await start(context);
  await waitListening(port, true);
  for (const [body, expected, type] of [
    ['"bytes"', "abc", "application/octet-stream; charset=binary"],
    ["1234567890123456789", "1234567890123456789", "application/json"],
  ]) {
    const response = await fetch(`http://127.0.0.1:${port}/`, { method: "POST", body, headers: { "content-type": "application/json" } });
    assert.deepEqual([await response.text(), response.headers.get("content-type")], [expected, type]);
  }
});

test("outcomes have their status", BOUNDED, async (context) => {
  const { child, port, post, log } = await start(context);
  await waitListening(port, true);
  for (const [payload, status, message, delay] of [
    // inngest/inngest-js#209: a permanent error was retried.
    ["permanent", 422, /no such order/, null],
    ["later", 503, /delay/, "2"],
    // celery/celery#422, celery/celery#10672: an unusual exception hid the failure.
    ["nothing", 500, /undefined/, null],
    ["odd error", 500, /size: 1n/, null],
    ["odd result", 422, /result is not JSON/, null],
  ]) {
    const [found, body, foundDelay] = await post(JSON.stringify(payload));
    assert.deepEqual([found, foundDelay], [status, delay], payload);
    assert.match(body.error, message);
  }
  child.kill();
  assert.match(await log, /handlers\.js/);
});

test("the payload and the context are decoded", BOUNDED, async (context) => {
  const { port, post } = await start(context);
  await waitListening(port, true);
  for (const [body, headers, expected] of [
    ["", {}, null],
    ['"no result"', {}, null],
    ["é", { "content-type": "text/plain; charset=utf-8" }, "é"],
    [Buffer.from([255]), { "content-type": "image/png" }, [255]],
    [gzipSync("[1]"), { "content-encoding": "gzip" }, [1]],
  ]) {
    assert.deepEqual(await post(body, headers), [200, expected, null]);
  }
  // restatedev/sdk-typescript#427: invalid input was retried.
  assert.equal((await post("{"))[0], 422);
  const headers = { "ce-id": "e1", "ce-type": "hearth.invocation", "x-hearth-attempt": "2", "x-hearth-group": "%C3%A9" };
  const [, { id, attempt, group, eventType, deadline }] = await post('"context"', { ...headers, "x-hearth-timeout-ms": "600000" });
  assert.deepEqual([id, attempt, group, eventType], ["e1", 2, "é", undefined]);
  assert.ok(Math.abs(deadline - Date.now() - 600_000) < 30_000, String(deadline));
});

// openfaas/templates#305: SIGTERM interrupted requests. GoogleCloudPlatform/functions-framework-nodejs#287 and #704:
// stopping was slow, and the program could not clean up.
test("SIGTERM waits for handlers, but not for idle connections", BOUNDED, async (context) => {
  const { child, port, post, exited } = await start(context);
  await waitListening(port, true);
  const idle = connect(port, "127.0.0.1");
  context.after(() => idle.destroy());
  const held = post('"hold"');
  await once(child.stdout, "data");
  const output = text(child.stdout);
  child.kill();
  await waitListening(port, false);
  child.stdin.end("done");
  assert.deepEqual([await held, await output, await exited], [[200, "done", null], "stopped\n", [0, null]]);
});

test("an unknown function fails at the start", BOUNDED, async (context) => {
  const { exited, log } = await start(context, "constructor");
  assert.match(await log, /'constructor', expected the name of a handler: other, run-one/);
  assert.deepEqual(await exited, [1, null]);
});
