import { DialogButton } from '../../components/DialogButton.js';
import { Field } from '../../components/Field.js';
import { request } from '../../lib/api.js';
import { html } from '../../lib/html.js';
import { pageUrl, spacePath } from '../../lib/paths.js';

/** @param {{ space: string }} props */
export function NewFunction({ space }) {
  /** @param {Fields} fields */
  async function create({ functionId, source, contract }) {
    const runs = /^https?:\/\//.test(source)
      ? { type: 'http', provider: { url: source } }
      : { type: 'container', provider: { image: source, contract } };
    await request('POST', spacePath(space, 'functions'), { functionId, ...runs });
    location.assign(pageUrl(space, ['functions', functionId, 'call']));
    return `Created ${functionId}.`;
  }
  return html`
    <${DialogButton} label="New function" submit="Create" tone="primary" onSubmit=${create}>
      <${Field} label="Name" name="functionId" required />
      <${Field} label="Image or webhook URL" name="source" placeholder="hello:latest" required />
      <${Field} label="Image contract" name="contract" options=${['http', 'stdio', 'lambda']}
        hint="http: a server on port 8080. stdio: one run for each call. lambda: an AWS Lambda image." />
    <//>
  `;
}
