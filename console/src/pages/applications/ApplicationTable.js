import { ApplicationLink } from '../../components/ApplicationLink.js';
import { Table } from '../../components/Table.js';
import { formatCount, formatRate } from '../../lib/format.js';
import { countInstances } from '../../lib/functions.js';
import { applicationHealth, failedRelease, functionsOf } from '../../lib/health.js';
import { html } from '../../lib/html.js';
import { sumRates } from '../../lib/rates.js';
import { ApplicationState } from './ApplicationState.js';

const FAULTS_MAX = 3;

/** @param {{ applications?: Application[], activity?: Api['Activity'], withSpace?: boolean, children: Children }} props */
export function ApplicationTable({ applications, activity, withSpace, children }) {
  const rows = applications?.map((application) => {
    const functions = functionsOf(application, activity);
    const rates = sumRates(functions.map((row) => row.activity?.rates));
    const instances = functions.reduce((sum, row) => sum + countInstances(row.activity).all, 0);
    return { ...application, rates, instances };
  });

  /** @param {Application} application */
  function describeState(application) {
    const { faults } = applicationHealth(application, activity);
    const failed = failedRelease(application);
    const notes = faults.slice(0, FAULTS_MAX).map(({ text }) => text);
    if (faults.length > FAULTS_MAX) notes.push(formatCount(faults.length - FAULTS_MAX, 'more function'));
    if (failed) notes.push(`release ${failed.number} failed`);
    return html`
      <${ApplicationState} application=${application} activity=${activity} />
      ${notes.length > 0 && html`<p class="muted">${notes.join(' · ')}</p>`}
    `;
  }

  /** @type {Column<NonNullable<typeof rows>[number]>[]} */
  const columns = [
    { title: 'Application', cell: (row) => html`<${ApplicationLink} ...${row} withSpace=${withSpace} />` },
    { title: 'State', kind: 'wide', cell: describeState },
    { title: 'Domains', cell: (row) => row.domains?.join(', ') || '–' },
    { title: 'Instances', kind: 'number', cell: (row) => (activity ? row.instances : '–') },
    { title: 'Calls/s', kind: 'number', cell: (row) => (activity ? formatRate(row.rates.callsPerSecond) : '–') },
    { title: 'Errors/s', kind: 'number', cell: (row) => (activity ? formatRate(row.rates.errorsPerSecond) : '–') },
  ];
  return html`<${Table} label="Applications" columns=${columns} rows=${rows} keys=${['space', 'name']}>${children}<//>`;
}
