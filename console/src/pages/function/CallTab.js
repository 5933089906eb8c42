import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { Facts } from '../../components/Facts.js';
import { Field } from '../../components/Field.js';
import { Form } from '../../components/Form.js';
import { Payload } from '../../components/Payload.js';
import { announce } from '../../components/Toast.js';
import { request, send } from '../../lib/api.js';
import { indentJson, parseJson } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl } from '../../lib/paths.js';
import { useState } from '../../vendor/hooks.js';
import { Logs } from './Logs.js';
import { Phases } from './Phases.js';

/** Longer than a function may run. */
const TIMEOUT_MS = 20 * 60_000;

/**
 * Calls the function, and shows the response together with its timing and logs. A workflow may wait for a
 * year, so it is only started.
 * @param {import('./FunctionPage.js').TabProps} props
 */
export function CallTab({ space, id, path, record, application }) {
  const [result, setResult] = useState(/** @type {{ response: Response, text: string } | null} */ (null));
  const [started, setStarted] = useState('');

  /**
   * @param {Fields} fields
   * @param {string} key
   */
  async function call({ payload, qualifier }, key) {
    parseJson('The payload', payload);
    setResult(null);
    setStarted('');
    if (application) qualifier ||= 'live';
    const name = JSON.stringify(qualifier ? `${id}:${qualifier}` : id);
    // The payload is sent as it was typed: parsing would round large numbers.
    const fields = `"space":${JSON.stringify(space)},"function_name":${name},"payload":${payload.trim() || 'null'}`;
    if (record.durable) {
      /** @type {Api['Accepted']} */
      const accepted = await request('POST', '/invoke', `{${fields},"async":true}`, { 'idempotency-key': key });
      setStarted(accepted.execution);
      return announce('The workflow has started.');
    }
    const body = `{${fields}}`;
    const response = await send('/invoke', { method: 'POST', body, signal: AbortSignal.timeout(TIMEOUT_MS) });
    setResult({ response, text: indentJson(await response.text()) });
    announce(`The call returned status ${response.status}.`);
  }

  const workflow = started
    ? html`<p>The workflow has started. <a href=${pageUrl(space, ['executions', started])}>Follow this workflow</a></p>`
    : html`<p class="muted">Each call starts a workflow, whose page shows its steps, result and logs.</p>`;
  const headers = Object.fromEntries(result?.response.headers ?? []);
  return html`
    <div class="columns">
      <${Card} title="Request">
        <${Form} submit=${record.durable ? 'Start workflow' : 'Call function'} onSubmit=${call}>
          <${Field} label="Payload (JSON)" name="payload" rows="5" defaultValue="{}" />
          <${Field} label="Version or alias" name="qualifier" placeholder=${application ? 'live' : 'current'} />
          ${application && html`<small>This calls the live release. To call the settings that were edited by hand, enter $LATEST.</small>`}
        <//>
      <//>
      <${Card} title="Response">
        ${
          result
            ? html`
          <p><${Badge} state=${result.response.ok ? 'succeeded' : 'failed'} /> Status ${result.response.status}</p>
          <${Payload} text=${result.text} />
          <${Phases} timing=${headers['server-timing']} />
        `
            : record.durable
              ? workflow
              : html`<p class="muted">Call the function to see its response, timing and logs.</p>`
        }
      <//>
    </div>
    ${
      result &&
      html`
      <${Logs} space=${space} path=${path} invocation=${headers['x-hearth-invocation']} />
      <${Card} title="Headers"><${Facts} facts=${headers} /><//>
    `
    }
  `;
}
