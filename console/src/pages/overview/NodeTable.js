import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { Table } from '../../components/Table.js';
import { formatCount, formatRate } from '../../lib/format.js';
import { html } from '../../lib/html.js';

/** @type {Column<Api['NodeActivity']>[]} */
const LOAD = [
  { title: 'Calls/s', cell: (node) => formatRate(node.rates.callsPerSecond) },
  { title: 'In flight', cell: (node) => node.inFlight },
  { title: 'Free slots', cell: (node) => node.freeSlots },
  {
    title: 'Memory reserved',
    cell: (node) => `${formatCount(node.memoryUsedMb)} of ${formatCount(node.memoryMaxMb)} MiB`,
  },
];

/** @type {Column<Api['NodeActivity']>[]} */
const COLUMNS = [
  { title: 'Node', cell: (node) => node.name },
  { title: 'State', cell: (node) => html`<${Badge} state=${node.state} />` },
  { title: 'Version', cell: (node) => (node.commit ? `${node.version} (${node.commit})` : node.version) },
];
for (const { title, cell } of LOAD) {
  COLUMNS.push({ title, kind: 'number', cell: (node) => (node.state === 'dead' ? '–' : cell(node)) });
}

/** @param {{ nodes: Api['NodeActivity'][] }} props */
export function NodeTable({ nodes }) {
  return html`<${Card} title="Nodes"><${Table} label="Nodes" columns=${COLUMNS} rows=${nodes} keys=${['name']} /><//>`;
}
