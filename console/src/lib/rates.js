// The traffic of several functions together.

/**
 * Percentiles cannot be added, so the result has that of the slowest function.
 * @param {(Api['CallRates'] | undefined)[]} parts
 */
export function sumRates(parts) {
  /** @type {Api['CallRates']} */
  const sum = { callsPerSecond: 0, errorsPerSecond: 0 };
  for (const part of parts) {
    sum.callsPerSecond += part?.callsPerSecond ?? 0;
    sum.errorsPerSecond += part?.errorsPerSecond ?? 0;
    if (part?.p99Ms != null) sum.p99Ms = Math.max(sum.p99Ms ?? 0, part.p99Ms);
  }
  return sum;
}

/**
 * Adds histories of one range. It ends with the last step that all have, since a new one may begin between two requests.
 * @param {Api['CallHistory'][]} parts at least one
 * @returns {Api['CallHistory']}
 */
export function sumHistories(parts) {
  const [{ stepMs, steps }] = parts;
  const startMs = Math.min(...parts.map((part) => part.startMs));
  const missing = new Map(parts.flatMap((part) => part.missing).map((entry) => [entry.node, entry]));
  return {
    startMs,
    stepMs,
    steps: steps.map((_, at) => sumRates(parts.map((part) => part.steps[at - (part.startMs - startMs) / stepMs]))),
    failures: [],
    missing: [...missing.values()],
  };
}
