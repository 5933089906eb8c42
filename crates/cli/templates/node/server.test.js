import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";

import { server } from "./server.js";

/** Sends a payload to a new server and returns the status and the result. */
async function post(body, handle) {
  const listening = server(handle).listen(0, "127.0.0.1");
  await once(listening, "listening");
  try {
    const response = await fetch(`http://127.0.0.1:${listening.address().port}/`, { method: "POST", body });
    return [response.status, await response.json()];
  } finally {
    listening.close();
    listening.closeAllConnections();
  }
}

test("returns a greeting", async () => {
  assert.deepEqual(await post('"Ada"'), [200, { hello: "Ada" }]);
});

test("refuses invalid JSON", async () => {
  const [status] = await post("{");
  assert.equal(status, 400);
});

test("returns and logs an exception", async (context) => {
  const log = context.mock.method(console, "error", () => {});
  const fail = () => {
    throw new TypeError("no");
  };
  assert.deepEqual(await post("1", fail), [500, { error: "TypeError: no" }]);
  assert.match(log.mock.calls[0].arguments[0].stack, /server\.test\.js/);
});
