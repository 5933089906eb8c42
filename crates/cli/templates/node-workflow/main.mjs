// A workflow: charges an order, waits for an approval, and ships it.
import { randomUUID } from "node:crypto";
// @ts-ignore: the package is missing until the first `npm install`.
import { withDurableExecution } from "@aws/durable-execution-sdk-js";

// @ts-ignore: `hearth new` adds this file.
import * as hearth from "./hearth.js";

/**
 * Runs from here after each wait or crash. A step that has a stored result returns it, and does not run again.
 *
 * @param {{ order?: string, data?: { order: string } }} event
 * @param {any} context the SDK's DurableContext
 */
async function workflow(event, context) {
  // An invocation sends its payload alone; an event or a schedule has it in "data".
  const { order } = event.data ?? event;
  const receipt = await context.step("charge", async () => {
    console.log(`charging ${order}`);
    return `receipt-${randomUUID().slice(0, 8)}`;
  });

  const [approval, callbackId] = await context.createCallback("approval", { timeout: { days: 7 } });
  await context.step("ask", async () => {
    console.log(`approve ${order} with: hearth execution complete ${callbackId} --result NAME`);
  });
  // No instance runs during this wait.
  const approver = await approval;

  const parcel = await context.step("ship", async () => {
    console.log(`shipping ${order}`);
    return `parcel-${order}`;
  });
  return { receipt, approver, parcel };
}

// The options make the SDK store its steps with plain HTTP requests, which is faster than its own client.
export const handler = withDurableExecution(workflow, hearth.durableOptions());
