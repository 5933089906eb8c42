import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { Facts } from '../../components/Facts.js';
import { Field } from '../../components/Field.js';
import { Form } from '../../components/Form.js';
import { Payload } from '../../components/Payload.js';
import { announce } from '../../components/Toast.js';
import { send } from '../../lib/api.js';
import { indentJson, parseJson } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { useState } from '../../vendor/hooks.js';
import { Logs } from './Logs.js';
import { Phases } from './Phases.js';

/** Longer than a function may run. */
const TIMEOUT_MS = 20 * 60_000;

/**
 * Calls the function, and shows the response together with its timing and logs.
 * @param {import('./FunctionPage.js').TabProps} props
 */
export function CallTab({ space, id, path }) {
  const [result, setResult] = useState(/** @type {{ response: Response, text: string } | null} */ (null));

  /** @param {Fields} fields */
  async function call({ payload, qualifier }) {
    parseJson('The payload', payload);
    setResult(null);
    const name = JSON.stringify(qualifier ? `${id}:${qualifier}` : id);
    // The payload is sent as it was typed: parsing would round large numbers.
    const body = `{"space":${JSON.stringify(space)},"function_name":${name},"payload":${payload.trim() || 'null'}}`;
    const response = await send('/invoke', { method: 'POST', body, signal: AbortSignal.timeout(TIMEOUT_MS) });
    setResult({ response, text: indentJson(await response.text()) });
    announce(`The call ended with status ${response.status}.`);
  }

  const headers = Object.fromEntries(result?.response.headers ?? []);
  return html`
    <div class="columns">
      <${Card} title="Request">
        <${Form} submit="Call function" onSubmit=${call}>
          <${Field} label="Payload (JSON)" name="payload" rows="5" defaultValue="{}" />
          <${Field} label="Version or alias" name="qualifier" placeholder="current" />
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
            : html`<p class="muted">Call the function to see its response, timing and logs.</p>`
        }
      <//>
    </div>
    ${
      result &&
      html`
      <${Logs} path=${path} invocation=${headers['x-hearth-invocation']} />
      <${Card} title="Headers"><${Facts} facts=${headers} /><//>
    `
    }
  `;
}
