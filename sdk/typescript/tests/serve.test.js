// Tests `serve` in a process of its own.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { gzipSync } from "node:zlib";

const BOUNDED = { timeout: 60_000 };

async function start(context, name = "run-one") {
  const unused = createServer();
  await once(unused.listen(0, "127.0.0.1"), "listening");
  const { port } = unused.address();
  await once(unused.close(), "close");
  const env = { HOST: "127.0.0.1", PORT: port, HEARTH_FUNCTION: name };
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
    [Buffer.from([255]), { "content-type": "image/png" }, { type: "Buffer", data: [255] }],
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
