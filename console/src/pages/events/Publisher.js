import { Card } from '../../components/Card.js';
import { Field } from '../../components/Field.js';
import { Form } from '../../components/Form.js';
import { announce } from '../../components/Toast.js';
import { request, sendChecked } from '../../lib/api.js';
import { parseJson } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl, spacePath } from '../../lib/paths.js';
import { useState } from '../../vendor/hooks.js';
import { Matches } from './Matches.js';

/**
 * Publishes a CloudEvent, or only compares it with the subscriptions.
 * @param {{ space: string, onPublished: () => void }} props
 */
export function Publisher({ space, onPublished }) {
  const [result, setResult] = useState(/** @type {{ id?: string, matches?: Api['EventMatch'][] }} */ ({}));

  /**
   * @param {Fields} fields
   * @param {string} key
   */
  async function publish({ type, data, path, extra, dryRun }, key) {
    parseJson('The data', data);
    const attributes = {
      id: key,
      source: '/console',
      datacontenttype: 'application/json',
      ...parseJson('The list of attributes', extra),
    };
    const { subscriptions: matches } = await request('POST', spacePath(space, 'events', 'match'), {
      eventType: type,
      path,
      attributes,
    });
    setResult({ matches });
    if (dryRun) return;
    // In binary mode: by these headers, the node recognizes the preflight of an event.
    const { datacontenttype, ...named } = { ...attributes, specversion: '1.0', type };
    const encoded = Object.entries(named).map(([name, value]) => [`ce-${name}`, encodeURI(String(value))]);
    const headers = { space, 'content-type': datacontenttype, 'idempotency-key': key, ...Object.fromEntries(encoded) };
    const body = data.trim() || 'null';
    await sendChecked(path.split('/').map(encodeURIComponent).join('/'), {
      api: 'events',
      method: 'POST',
      body,
      headers,
    });
    setResult({ matches, id: attributes.id });
    announce(`Published ${type}.`);
    onPublished();
  }

  const follow = result.id && html`<a href=${pageUrl(space, ['events', result.id])}>Follow this event</a>`;
  return html`
    <div class="columns">
      <${Card} title="Publish an event">
        <${Form} submit="Publish" onSubmit=${publish} buttons=${html`<button name="dryRun" value="yes">Dry run</button>`}>
          <${Field} label="Type" name="type" placeholder="order.placed" required />
          <${Field} label="Data (JSON)" name="data" rows="3" defaultValue="{}" />
          <details>
            <summary>Path and attributes</summary>
            <div class="stack">
              <${Field} label="Path" name="path" defaultValue="/" />
              <${Field} label="Attributes (JSON)" name="extra" placeholder='{"source": "/shop", "subject": "42"}' />
            </div>
          </details>
        <//>
      <//>
      <${Card} title="Matching subscriptions" actions=${follow}><${Matches} space=${space} matches=${result.matches} /><//>
    </div>
  `;
}
