// Uses the TypeScript library against a cluster, as app.py does for Python.

import assert from "node:assert/strict";
import { appendFileSync } from "node:fs";
import { isDeepStrictEqual } from "node:util";

import * as hearth from "../../../sdk/typescript/hearth.js";

const padding = "x".repeat(2000);
const errorOf = (call) =>
  call.then(
    () => assert.fail("the call succeeded"),
    (error) => error,
  );

/** Makes every kind of call from inside a function. */
async function caller() {
  const key = 'order 7/"a"&b';
  const workflow = await hearth.enqueue("flow", null, { key });
  await hearth.completeCallback("flow", key, "approval", { by: "Åsa" });
  await hearth.completeCallback("flow", key, "approval", { by: "Åsa" });
  const conflict = await errorOf(hearth.completeCallback("flow", key, "approval", "Bob"));
  await hearth.failCallback("flow", key, "delivery", "lost");
  for (let n = 0; n < 2; n++) await hearth.emit("noted", { tag: "event" }, { key, group: "é 1" });
  const delayed = await hearth.enqueue("work", "later", { group: "é 1" });
  const permanent = await hearth.enqueue("work", "permanent");
  const payloads = [2n ** 64n, "bytes", "é".repeat(100_000)];
  const results = payloads.with(1, Buffer.from("bytes"));
  return {
    invoked: await hearth.invoke("work", "now"),
    delayed: await hearth.result(delayed),
    workflow: await hearth.result(workflow),
    permanent,
    mapped: await Array.fromAsync(hearth.map("echo", payloads), (result, index) => isDeepStrictEqual(result, results[index])),
    errors: [
      conflict.code,
      (await errorOf(hearth.result(permanent))).code,
      (await errorOf(hearth.completeCallback("flow", "other", "approval"))).code,
      (await errorOf(new hearth.Client({ space: "default" }).invoke("work"))).code,
    ],
  };
}

async function work(payload, { attempt, group, deadline }) {
  if (payload === "permanent") throw new hearth.PermanentError("no such order");
  if (payload === "later" && attempt === 1) throw new hearth.RetryAfter(3000);
  await hearth.invoke("sink", { tag: `nested-${payload}` });
  return { attempt, group, deadline };
}

function sink({ tag }, { id, group, headers }) {
  appendFileSync(process.env.RUNS, `${JSON.stringify({ tag, id, group, trace: headers.traceparent })}\n`);
}

const echo = (payload) => (payload === "bytes" ? Buffer.from(payload) : payload);

/** Overfills the queue of a paused function. */
async function fill() {
  const jobs = Array.from({ length: 100 }, (_, n) => ({ payload: { tag: `fill-${n}`, padding } }));
  const { accepted } = await errorOf(hearth.enqueueMany("paused", jobs));
  const outcomes = Object.fromEntries(jobs.map(({ payload }, n) => [payload.tag, accepted.get(n) ?? "rejected"]));
  // The queue's limit is approximate, so a few more jobs may fit.
  for (let n = 0; n < 100; n++) {
    const tag = `single-${n}`;
    try {
      outcomes[tag] = await hearth.enqueue("paused", { tag, padding }, { timeoutMs: 2000 });
    } catch (error) {
      assert.deepEqual([error.code, error.mayHaveRun], ["overloaded", false], error);
      return { ...outcomes, [tag]: "rejected" };
    }
  }
  assert.fail("the queue accepted every single job");
}

/** Queues jobs until the node dies. Producers with keys then send their last job to the other node. */
async function produce(number) {
  const other = new hearth.Client({ url: process.env.OTHER_NODE, token: process.env.HEARTH_TOKEN, space: "team" });
  const outcomes = {};
  for (let n = 0; n < 5000; n++) {
    const tag = `stream-${number}-${n}`;
    const key = number % 2 ? tag : undefined;
    try {
      outcomes[tag] = await hearth.enqueue("sink", { tag }, { key, timeoutMs: 2000 });
    } catch (error) {
      outcomes[tag] = error.mayHaveRun ? "unknown" : "rejected";
      if (key) outcomes[tag] = await other.enqueue("sink", { tag }, { key });
      if (["unreachable", "interrupted"].includes(error.code)) return outcomes;
    }
  }
  assert.fail("the node was not killed");
}

/** Runs the producers, and a `map` that goes on until they have noticed the node's death. */
async function stream() {
  const url = [process.env.HEARTH_FUNCTIONS_API, process.env.OTHER_NODE];
  const client = new hearth.Client({ url, token: process.env.HEARTH_TOKEN, space: "team" });
  let isDone = false;
  const producers = Promise.all([0, 1, 2, 3].map(produce)).finally(() => (isDone = true));
  const sent = [];
  function* numbers() {
    while (sent.length < 20 || !isDone) yield sent.push(sent.length) - 1;
  }
  assert.deepEqual(await Array.fromAsync(client.map("echo", numbers(), { inFlight: 10 })), sent);
  return Object.assign({}, ...(await producers));
}

if (process.argv[2]) console.log(JSON.stringify(await { fill, stream }[process.argv[2]]()));
else await hearth.serve({ caller, work, sink, paused: sink, echo });
