import { Bar } from '../../components/Bar.js';
import { formatBytes, formatRate } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';
import { readBody, useCombined } from '../../lib/resource.js';

const MIB = 2 ** 20;
/** Versions are immutable, so polling only serves to recover from a failed request. */
const LIMITS_INTERVAL_MS = 120_000;
const HIGH_SHARE = 0.9;
/** The API omits limits that are not set. These are the defaults in docs/reference/function-record.md. */
const DEFAULT_LIMITS = { cpus: 1, memoryMb: 128 };

/**
 * Returns a lookup of instance limits by function ID. An application runs the versions in its live release, whose limits
 * can differ from the current records.
 * @param {string} space
 * @param {Application[]} [applications]
 * @param {Api['Function'][]} [records]
 * @returns {(functionId: string) => InstanceLimits | undefined}
 */
export function useLimits(space, applications = [], records = []) {
  const versions = new Map(applications.flatMap(({ functions = {} }) => Object.entries(functions)));
  const { data: released } = useCombined(
    [space, [...versions]],
    async (signal) => {
      const found = new Map();
      for (const [id, version] of versions) {
        const published = await readBody(spacePath(space, 'functions', id, 'versions', String(version)), signal);
        found.set(id, published.function);
      }
      return found;
    },
    LIMITS_INTERVAL_MS,
  );
  return (id) => {
    const record = versions.has(id) ? released?.get(id) : records.find(({ functionId }) => functionId === id);
    if (!record || !['container', 'process'].includes(record.type)) return undefined;
    return { ...DEFAULT_LIMITS, ...record.limits };
  };
}

/**
 * Table columns that compare usage with the limits. Limits apply per instance, so they show the average CPU usage, and
 * the memory of the instance that is closest to its limit.
 * @template Row
 * @param {(row: Row) => { usage?: MeasuredUsage | null, limits?: InstanceLimits }} select
 * @returns {Column<Row>[]}
 */
export const usageColumns = (select) => [
  {
    title: 'CPU / limit',
    cell(row) {
      const { usage, limits } = select(row);
      const used = usage?.cpuCores == null ? undefined : usage.cpuCores / usage.instances;
      return html`<${Meter} used=${used} limit=${limits?.cpus} format=${formatRate} hint="CPU cores, averaged over the instances" />`;
    },
  },
  {
    title: 'Memory / limit',
    cell(row) {
      const { usage, limits } = select(row);
      return html`<${Meter} used=${usage?.instanceMemoryBytesMax} limit=${limits && limits.memoryMb * MIB} format=${formatBytes} hint="Memory used by the largest instance" />`;
    },
  },
];

/** @param {{ used?: number, limit?: number, format: (value: number) => string, hint: string }} props */
function Meter({ used, limit, format, hint }) {
  const isMeasured = used !== undefined;
  return html`
    <div class="meter" title=${isMeasured ? hint : 'Not measured'}>
      ${isMeasured ? format(used) : '–'}${limit && html`<span class="muted"> / ${format(limit)}</span>`}
      ${isMeasured && limit && html`<${Bar} share=${Math.min(1, used / limit)} isHigh=${used / limit >= HIGH_SHARE} />`}
    </div>
  `;
}
