import { setTimeout as sleep } from 'node:timers/promises';

/** How long anything may take on a busy machine. */
export const WAIT_MS_MAX = 45_000;

/** Repeats a check until it passes, and returns its result. */
export async function eventually(check) {
  const end = Date.now() + WAIT_MS_MAX;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > end) throw error;
      await sleep(200);
    }
  }
}

/** Runs one part of a test, and prints what it returns. */
export async function step(name, run) {
  const result = await run();
  console.log(`ok: ${name}${result ? `: ${result}` : ''}`);
}
