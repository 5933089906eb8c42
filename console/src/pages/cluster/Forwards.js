import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { Table } from '../../components/Table.js';
import { formatRate } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { ForwardMap } from './ForwardMap.js';

/** @typedef {{ from: string, to: string, rate: number }} Flow */

/** With more nodes, the picture says less than the table. */
const DRAWN_NODES_MAX = 10;

/** @type {Column<Flow>[]} */
const COLUMNS = [
  { title: 'Received by', cell: (flow) => flow.from },
  { title: 'Run on', cell: (flow) => flow.to },
  { title: 'Calls/s', kind: 'number', cell: (flow) => formatRate(flow.rate) },
];

/** @param {{ nodes: Api['NodeActivity'][] }} props */
export function Forwards({ nodes }) {
  const flows = nodes.flatMap((node) =>
    Object.entries(node.forwardsPerSecond).map(([to, rate]) => ({ from: node.name, to, rate })),
  );
  return html`
    <${Card} title="Forwarded calls">
      <div class="columns">
        ${nodes.length > 1 && nodes.length <= DRAWN_NODES_MAX && html`<${ForwardMap} nodes=${nodes} flows=${flows} />`}
        <div>
          <${Table} label="Forwarded calls" columns=${COLUMNS} rows=${flows} keys=${['from', 'to']}>
            <${Empty} title="No calls are being forwarded">A node forwards a call when another one has a free warm instance.<//>
          <//>
        </div>
      </div>
    <//>
  `;
}
