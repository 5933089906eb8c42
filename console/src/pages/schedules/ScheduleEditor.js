import { DialogButton } from '../../components/DialogButton.js';
import { Field } from '../../components/Field.js';
import { request } from '../../lib/api.js';
import { saveEdit } from '../../lib/edit.js';
import { formatJson, parseJson } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';

const INTERVAL = /^(\s*\d+\s*[a-z]+)+\s*$/;

/**
 * Creates a schedule, or changes the one with this ID.
 * @param {{ space: string, id?: string, warning?: string, onDone: () => void }} props
 */
export function ScheduleEditor({ space, id, warning, onDone }) {
  /** @type {Submit} */
  async function save({ scheduleId, when, timeZone, functionId, eventType, data, enabled }, _stopped, opened) {
    const [target, ...alias] = functionId.split(':');
    const isInterval = INTERVAL.test(when);
    if (isInterval && timeZone && timeZone !== opened.record?.timeZone)
      throw new Error('An interval has no time zone. Clear the time zone, or use a cron expression.');
    const edited = {
      ...opened.record,
      scheduleId,
      every: isInterval ? when : undefined,
      cron: isInterval ? undefined : when,
      timeZone: (!isInterval && timeZone) || undefined,
      functionId: target || undefined,
      alias: alias.join(':') || undefined,
      eventType: eventType || undefined,
      data: parseJson('The data', data),
      enabled: Boolean(enabled),
    };
    await (id ? saveSchedule(opened, edited) : request('POST', spacePath(space, 'schedules'), edited));
    onDone();
    return `Saved ${scheduleId}.`;
  }

  return id
    ? html`
      <${DialogButton} label="Edit" title="Edit ${id}" submit="Save" path=${spacePath(space, 'schedules', id)} view=${editor} onSubmit=${save}>
        ${warning && html`<p class="notice warn">${warning}</p>`}
      <//>
    `
    : html`<${DialogButton} label="New schedule" tone="primary" submit="Save" onSubmit=${save}>${editor()}<//>`;
}

/**
 * @param {OpenedRecord} opened
 * @param {Api['Schedule']} edited
 */
export const saveSchedule = (opened, edited) =>
  saveEdit(opened, edited, (merged, unchanged) => request('PUT', opened.path, merged, unchanged));

/** @param {Api['Schedule']} [schedule] */
function editor(schedule) {
  const target = schedule?.alias ? `${schedule.functionId}:${schedule.alias}` : schedule?.functionId;
  return html`
    <${Field} label="Name" name="scheduleId" defaultValue=${schedule?.scheduleId} readOnly=${Boolean(schedule)} required />
    <${Field} label="When" name="when" defaultValue=${schedule?.cron ?? schedule?.every} required
      hint="An interval such as 15m, or a cron expression such as 0 3 * * *." />
    <${Field} label="Time zone (cron only)" name="timeZone" defaultValue=${schedule?.timeZone} placeholder="UTC" />
    <${Field} label="Function" name="functionId" defaultValue=${target}
      hint="An ID, or ID:ALIAS. Without one, the event goes to all subscribers of its type." />
    <${Field} label="Event type" name="eventType" defaultValue=${schedule?.eventType} />
    <${Field} label="Data (JSON)" name="data" rows="2" defaultValue=${formatJson(schedule?.data)} />
    <label><input type="checkbox" name="enabled" defaultChecked=${schedule?.enabled !== false} /> Enabled</label>
  `;
}
