// The workflow that both systems run.
const STEPS = 10;
const ORDER = { orderId: 'ord_104217', customer: 'ada@example.com', items: [{ sku: 'LAMP-7', qty: 2 }], paid: true };

/** Runs the steps one after the other. `step(name, action)` is the SDK's way to run an action and store its result. */
async function runSteps(step) {
  let done = 0;
  while (done < STEPS) {
    const result = await step(`step-${done}`, async () => ({ done: done + 1, order: ORDER }));
    done = result.done;
  }
  return `${done} steps done`;
}

module.exports = { runSteps };
