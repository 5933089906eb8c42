import { ActionButton } from '../../components/ActionButton.js';
import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { DeleteButton } from '../../components/DeleteButton.js';
import { DialogButton } from '../../components/DialogButton.js';
import { Empty } from '../../components/Empty.js';
import { FunctionLink } from '../../components/FunctionLink.js';
import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { Time } from '../../components/Time.js';
import { request } from '../../lib/api.js';
import { formatTimeIn } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { ScheduleEditor, saveSchedule } from './ScheduleEditor.js';

/** @param {Route} route */
export function SchedulesPage({ space }) {
  /** @type {Resource<Api['Schedules']>} */
  const list = useResource(spacePath(space, 'schedules'), 15_000);
  /** @type {Resource<Api['Applications']>} */
  const { data: deployed } = useResource(spacePath(space, 'applications'));

  /** @param {Api['Schedule']} schedule */
  function renderActions(schedule) {
    const { scheduleId: id = '', enabled = true } = schedule;
    const path = spacePath(space, 'schedules', id);
    const owner = deployed?.applications.find(({ schedules }) => schedules?.includes(id));
    const warning = owner && `The next deploy of the application ${owner.name} resets this schedule to its manifest.`;

    async function toggle() {
      await saveSchedule({ path, record: schedule }, { ...schedule, enabled: !enabled });
      list.reload();
      return `${enabled ? 'Paused' : 'Resumed'} ${id}. ${warning ?? ''}`;
    }

    /** @type {Submit} */
    async function run(_fields, _stopped, { key }) {
      const { eventId } = await request('POST', `${path}/run`, undefined, { 'idempotency-key': key });
      return `Started a run of ${id}, as the event ${eventId}.`;
    }

    return html`
      <${ActionButton} label=${enabled ? 'Pause' : 'Resume'} action=${toggle} />
      <${DialogButton} label="Run now" title="Run ${id} now" onSubmit=${run}>
        <p>The schedule runs once with its data, even if it is paused. Its next run stays as it is.</p>
      <//>
      <${ScheduleEditor} space=${space} id=${id} warning=${warning} onDone=${list.reload} />
      <${DeleteButton} name=${id} target=${path} onDone=${list.reload} />
    `;
  }

  /** @type {Column<Api['Schedule']>[]} */
  const columns = [
    { title: 'Schedule', cell: (row) => row.scheduleId },
    { title: 'State', cell: (row) => html`<${Badge} state=${row.enabled === false ? 'paused' : 'enabled'} />` },
    { title: 'When', cell: (row) => (row.cron ? `${row.cron} (${row.timeZone ?? 'UTC'})` : `every ${row.every}`) },
    { title: 'Target', cell: (row) => (row.functionId ? html`<${FunctionLink} ...${row} />` : row.eventType) },
    { title: 'Last run', cell: (row) => html`<${Time} at=${row.last?.at} />` },
    { title: 'Next run', cell: renderNextRun },
    { title: 'Actions', kind: 'actions', cell: renderActions },
  ];
  return html`
    <${Page} title="Schedules" about="Space: ${space}" actions=${html`<${ScheduleEditor} space=${space} onDone=${list.reload} />`}>
      <${Card}>
        <${Pending} resource=${list} />
        <${Table} label="Schedules" columns=${columns} rows=${list.data?.schedules} keys=${['scheduleId']}>
          <${Empty} title="No schedules yet">A schedule calls a function or emits an event at set times.<//>
        <//>
      <//>
    <//>
  `;
}

/**
 * A cron expression is read in its own zone, so that time comes first, and the browser's follows.
 * @param {Api['Schedule']} schedule
 */
function renderNextRun({ next, cron, timeZone }) {
  const local = html`<${Time} at=${next} />`;
  const own = next && cron && formatTimeIn(new Date(next), timeZone ?? 'UTC');
  return own ? html`<div>${own}</div><small>Your time: ${local}</small>` : local;
}
