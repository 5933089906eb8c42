import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { DeleteButton } from '../../components/DeleteButton.js';
import { Empty } from '../../components/Empty.js';
import { FunctionLink } from '../../components/FunctionLink.js';
import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { Time } from '../../components/Time.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { ScheduleEditor } from './ScheduleEditor.js';

/** @param {Route} route */
export function SchedulesPage({ space }) {
  /** @type {Resource<Api['Schedules']>} */
  const list = useResource(spacePath(space, 'schedules'), 15_000);
  /** @type {Column<Api['Schedule']>[]} */
  const columns = [
    { title: 'Schedule', cell: (row) => row.scheduleId },
    { title: 'State', cell: (row) => html`<${Badge} state=${row.enabled === false ? 'paused' : 'enabled'} />` },
    { title: 'When', cell: (row) => (row.cron ? `${row.cron} (${row.timeZone ?? 'UTC'})` : `every ${row.every}`) },
    { title: 'Target', cell: (row) => (row.functionId ? html`<${FunctionLink} ...${row} />` : row.eventType) },
    { title: 'Last run', cell: (row) => html`<${Time} at=${row.last?.at} />` },
    { title: 'Next run', cell: (row) => html`<${Time} at=${row.next} />` },
    {
      title: 'Actions',
      kind: 'actions',
      cell: (row) => html`
        <${ScheduleEditor} space=${space} schedule=${row} onDone=${list.reload} />
        <${DeleteButton} name=${row.scheduleId} target=${spacePath(space, 'schedules', row.scheduleId ?? '')} onDone=${list.reload} />
      `,
    },
  ];
  return html`
    <${Page} title="Schedules" about="Space: ${space}" actions=${html`<${ScheduleEditor} space=${space} onDone=${list.reload} />`}>
      <${Card}>
        <${Pending} resource=${list} />
        <${Table} label="Schedules" columns=${columns} rows=${list.data?.schedules} keys=${['scheduleId']}>
          <${Empty} title="No schedules yet">Choose “New schedule” to call a function or emit an event at set times.<//>
        <//>
      <//>
    <//>
  `;
}
