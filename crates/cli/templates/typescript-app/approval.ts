// A workflow that waits for a decision about an expense, and pays it if it is approved.

import { type DurableContext, withDurableExecution } from "@aws/durable-execution-sdk-js";

import * as hearth from "./hearth.ts";
import type { Expense } from "./web.ts";

/** Runs from here after each wait or crash, so side effects belong in steps, whose results are stored. */
export async function approval(expense: Expense, context: DurableContext) {
  const [decision] = await context.createCallback("decision", { timeout: { days: 3 } });
  // No instance runs during this wait.
  if ((await decision) !== "approved") return "rejected";
  await context.step("pay", async () => console.log(`paying ${expense.cents} cents for ${expense.id}`));
  return "paid";
}

// The options make the SDK store its steps with plain HTTP requests, which is faster than its own client.
export const handler = withDurableExecution(approval, hearth.durableOptions());
