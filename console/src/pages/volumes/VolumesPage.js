import { Badge } from '../../components/Badge.js';
import { Bar } from '../../components/Bar.js';
import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { FunctionLink } from '../../components/FunctionLink.js';
import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { formatBytes, formatDuration, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';

const INTERVAL_MS = 5000;
const TEXT_LENGTH_MAX = 1000;
const MIB = 2 ** 20;

/** @type {Column<Api['VolumeView']>[]} */
const COLUMNS = [
  { title: 'Name', cell: (row) => row.name },
  { title: 'Function', cell: renderFunctions },
  { title: 'Node', cell: (row) => row.node },
  {
    title: 'State',
    cell: ({ state, operation }) => (operation ? renderOperation(operation) : html`<${Badge} state=${state} />`),
  },
  { title: 'Disk usage', cell: renderUse },
  {
    title: 'Last backup',
    cell: ({ lastBackup }) =>
      lastBackup ? `${formatDuration(Math.max(0, Date.now() - lastBackup.takenAt))} ago` : 'none',
  },
  {
    title: 'Write pause',
    kind: 'number',
    cell: ({ lastBackup }) => (lastBackup ? formatDuration(lastBackup.pauseMs) : '–'),
  },
];

/** @param {Route} route */
export function VolumesPage({ space }) {
  /** @type {Resource<Api['VolumeList']>} */
  const list = useResource(spacePath(space, 'volumes'), INTERVAL_MS);
  const problems = list.data?.volumes.flatMap((volume) => volume.problems) ?? [];
  problems.sort((left, right) => left.severity.localeCompare(right.severity));
  return html`
    <${Page} title="Volumes" about="Persistent storage that survives restarts and releases">
      <${Card}>
        <${Pending} resource=${list} />
        <${Table} label="Volumes" columns=${COLUMNS} rows=${list.data?.volumes} keys=${['name']}>
          <${Empty} title="No volumes" command="hearth up">Add <code>volumes</code> to a function in hearth.toml, and deploy:<//>
        <//>
      <//>
      ${problems.length > 0 && html`<${Card} title="Needs attention"><ul class="list">${problems.map(renderProblem)}</ul><//>`}
    <//>
  `;
}

/** @param {Api['VolumeView']} volume */
function renderFunctions({ space, functionId, sharedWith = [] }) {
  if (!functionId) return '–';
  const link = (/** @type {string} */ id) => html`<${FunctionLink} space=${space} functionId=${id} />`;
  return html`${link(functionId)}${sharedWith.map((id) => html`, ${link(id)}`)}`;
}

/** @param {Api['VolumeView']} volume */
function renderUse({ usedBytes, sizeMb, problems }) {
  const size = formatBytes(sizeMb * MIB);
  if (typeof usedBytes !== 'number') return `up to ${size}`;
  const isHigh = problems.some(({ check }) => check === 'volume_use');
  return html`${formatBytes(usedBytes)} of ${size}<${Bar} share=${Math.min(1, usedBytes / (sizeMb * MIB))} isHigh=${isHigh} />`;
}

/** @param {Api['VolumeOperation']} operation */
function renderOperation({ step, doneBytes, totalBytes }) {
  if (totalBytes === 0) return step;
  return html`${plain(step)}: ${formatBytes(doneBytes)}<${Bar} share=${Math.min(1, doneBytes / totalBytes)} />`;
}

/** @param {Api['Finding']} finding */
function renderProblem({ severity, problem, remedy }) {
  return html`<li><p><${Badge} state=${severity} /> ${withCode(problem)}</p><p class="muted">Suggested fix: ${withCode(remedy)}</p></li>`;
}

/** @param {string} text */
function withCode(text) {
  return plain(text, TEXT_LENGTH_MAX)
    .split('`')
    .map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));
}
