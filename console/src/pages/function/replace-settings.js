// Replaces a function's record, for an edit or a rollback.

import { changeUrl } from '../../components/ChangeButton.js';
import { request, requestOrAsk } from '../../lib/api.js';
import { functionState, workerCopies } from '../../lib/functions.js';
import { html } from '../../lib/html.js';

/** @typedef {import('./FunctionPage.js').TabProps} TabProps */

const BROKEN_STATES = ['down', 'failing', 'unhealthy'];

export const KeepOption = () => html`
  <label><input type="checkbox" name="keep" defaultChecked /> Keep the previous settings as a version</label>
`;

/**
 * Returns the stored record.
 * @param {TabProps} props
 * @param {object} change
 * @param {unknown} change.settings the new record
 * @param {string} change.description of the version that keeps the current settings
 * @param {Fields} change.fields of a `ChangeButton` with the `KeepOption`
 * @param {Fields} change.unchanged the header with the revision that is replaced
 * @param {AbortSignal} change.stopped
 * @returns {Promise<Api['Function']>}
 */
export async function replaceSettings(props, { settings, description, fields, unchanged, stopped }) {
  const { path, application } = props;
  // Only the current record can be published, so this cannot wait until the change has succeeded.
  if (fields.keep) await request('POST', `${path}/versions`, { description: description + warning(props) }, unchanged);
  if (fields.immediate || application)
    return requestOrAsk('PUT', changeUrl(path, fields), settings, unchanged, stopped);
  // Unlike a PUT, a deploy also starts a function that has no instances.
  const body = { function: settings, check: 'starts' };
  /** @type {Api['FunctionDeployed']} */
  const deployed = await requestOrAsk('POST', changeUrl(`${path}/deploy`, fields), body, unchanged, stopped);
  const { error } = deployed.check;
  if (error) throw new Error(`The settings are saved, but the function does not start: ${error}`);
  return deployed.function;
}

/**
 * Marks settings that nobody should roll back to. They can be stored if they fail only on calls, or were not checked.
 * @param {TabProps} props
 */
function warning({ record, live: { activity }, application }) {
  // The activity of an application's function comes from its release, not from this record.
  const state = activity && !application ? functionState(activity.functions[0], workerCopies(record)) : 'unknown';
  return BROKEN_STATES.includes(state) ? `, while the function was ${state}` : '';
}
