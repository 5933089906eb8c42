import assert from "node:assert/strict";
import { mock, test } from "node:test";

import { approval } from "./approval.ts";
import * as hearth from "./hearth.ts";
import { receipt } from "./jobs.ts";
import { decide, submit } from "./web.ts";

const expense = { id: "A-17", cents: 2900 };

test("an expense queues a receipt and an approval", async () => {
  assert.deepEqual(await hearth.fake(() => submit(expense)), [
    { method: "enqueue", name: "receipt", payload: expense, key: "A-17" },
    { method: "enqueue", name: "approval", payload: expense, key: "A-17" },
  ]);
});

test("a decision completes the callback", async () => {
  assert.deepEqual(await hearth.fake(() => decide("A-17", true)), [
    { method: "completeCallback", name: "approval", payload: "approved", key: "A-17", callback: "decision" },
  ]);
});

test("a receipt needs a positive amount", async () => {
  const context = hearth.createContext({ attempt: 1 });
  assert.equal(await receipt(expense, context), "receipt-A-17");
  await assert.rejects(receipt({ ...expense, cents: 0 }, context), hearth.PermanentError);
});

test("only an approved expense is paid", async () => {
  for (const [decision, result, steps] of [
    ["approved", "paid", 1],
    ["rejected", "rejected", 0],
  ]) {
    const context: any = { createCallback: async () => [Promise.resolve(decision)], step: mock.fn() };
    assert.deepEqual([await approval(expense, context), context.step.mock.callCount()], [result, steps]);
  }
});
