// The workflow that both systems run.
const STEPS = 10;
const TEXT = 'x'.repeat(100);

/** Runs the steps one after the other. `step(name, action)` is the SDK's way to run an action and store its result. */
async function runSteps(step) {
  let done = 0;
  while (done < STEPS) {
    const result = await step(`step-${done}`, async () => ({ done: done + 1, text: TEXT }));
    done = result.done;
  }
  return `${done} steps done`;
}

module.exports = { runSteps };
