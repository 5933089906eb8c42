// Tests how the client reuses connections.

import assert from "node:assert/strict";
import { test } from "node:test";

import * as hearth from "../hearth.js";
import { DROP, ok, requests, script } from "./node.js";

const echo = ({ body }) => ok({ result: JSON.parse(body).payload });
const connections = () => new Set(requests.map(({ socket }) => socket)).size;

test("calls share a connection until it was idle for long", async (context) => {
  script(echo, echo, echo, echo);
  const large = "é".repeat(1 << 20);
  assert.deepEqual([await hearth.invoke("f", 1), (await hearth.invoke("f", large)) === large, await hearth.invoke("f", 3)], [1, true, 3]);
  assert.equal(connections(), 1);
  const now = performance.now.bind(performance);
  context.mock.method(performance, "now", () => now() + 4001);
  assert.deepEqual([await hearth.invoke("f", 4), connections()], [4, 2]);
});

// algesten/ureq#372: a connection was reused although the server had closed it.
test("a connection that was closed while the event loop was busy fails no call", async () => {
  for (const close of ["destroy", "resetAndDestroy"]) {
    script(echo, echo);
    await hearth.invoke("f", 0);
    requests[0].socket[close]();
    assert.deepEqual([await hearth.invoke("f", 1), requests.length, connections()], [1, 2, 2], close);
  }
});

// oven-sh/bun#28708: a POST was repeated when a reused connection failed.
test("the failure of a reused connection repeats no call", async () => {
  script(echo, DROP);
  await hearth.invoke("f", 0);
  await assert.rejects(hearth.invoke("f", 1), { code: "interrupted", mayHaveRun: true });
  assert.deepEqual([requests.length, connections()], [2, 1]);
});

test("concurrent calls get their own responses", async () => {
  script(...Array(80).fill(echo));
  const numbers = Array.from({ length: 40 }, (_, number) => number);
  for (let round = 0; round < 2; round++) assert.deepEqual(await Promise.all(numbers.map((n) => hearth.invoke("f", n))), numbers);
  assert.equal(connections(), 40);
});
