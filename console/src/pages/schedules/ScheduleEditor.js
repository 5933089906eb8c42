import { DialogButton } from '../../components/DialogButton.js';
import { Field } from '../../components/Field.js';
import { request } from '../../lib/api.js';
import { formatJson, parseJson } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';

const INTERVAL = /^(\s*\d+\s*[a-z]+)+\s*$/;

/**
 * Creates a schedule, or changes the given one.
 * @param {{ space: string, schedule?: Api['Schedule'], onDone: () => void }} props
 */
export function ScheduleEditor({ space, schedule, onDone }) {
  /** @param {Fields} fields */
  async function save({ scheduleId, when, timeZone, functionId, eventType, data, enabled }) {
    const [id, ...alias] = functionId.split(':');
    const record = {
      scheduleId,
      ...(INTERVAL.test(when) ? { every: when } : { cron: when, timeZone }),
      functionId: id || undefined,
      alias: alias.join(':') || undefined,
      eventType: eventType || undefined,
      data: parseJson('The data', data),
      enabled: Boolean(enabled),
      missed: schedule?.missed,
      overlap: schedule?.overlap,
      metadata: schedule?.metadata,
    };
    if (schedule) await request('PUT', spacePath(space, 'schedules', scheduleId), record);
    else await request('POST', spacePath(space, 'schedules'), record);
    onDone();
    return `Saved ${scheduleId}.`;
  }
  const button = schedule
    ? { label: 'Edit', title: `Edit ${schedule.scheduleId}` }
    : { label: 'New schedule', tone: 'primary' };
  const target = schedule?.alias ? `${schedule.functionId}:${schedule.alias}` : schedule?.functionId;
  return html`
    <${DialogButton} ...${button} submit="Save" onSubmit=${save}>
      <${Field} label="Name" name="scheduleId" defaultValue=${schedule?.scheduleId} readOnly=${Boolean(schedule)} required />
      <${Field} label="When" name="when" defaultValue=${schedule?.cron ?? schedule?.every} required
        hint="An interval such as 15m, or a cron expression such as 0 3 * * *." />
      <${Field} label="Time zone (cron only)" name="timeZone" defaultValue=${schedule?.timeZone ?? 'UTC'} required />
      <${Field} label="Function" name="functionId" defaultValue=${target}
        hint="An ID, or ID:ALIAS. Without one, the event goes to all subscribers of its type." />
      <${Field} label="Event type" name="eventType" defaultValue=${schedule?.eventType} />
      <${Field} label="Data (JSON)" name="data" rows="2" defaultValue=${formatJson(schedule?.data)} />
      <label><input type="checkbox" name="enabled" defaultChecked=${schedule?.enabled !== false} /> Enabled</label>
    <//>
  `;
}
