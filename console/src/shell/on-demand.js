// Loads the modules of a page when it is first shown. By then the node may be gone, or run another version.

import { ErrorNotice } from '../components/ErrorNotice.js';
import { Page } from '../components/Page.js';
import { Pending } from '../components/Pending.js';
import { send } from '../lib/api.js';
import { html } from '../lib/html.js';
import { readResponse } from '../lib/json.js';
import { useEffect, useState } from '../vendor/hooks.js';

const TIMEOUT_MS = 10_000;
const RETRY_MS = 2000;

/** @type {string | undefined} */
let firstVersion;

/** Only a reload helps: a browser neither replaces a module nor repeats an import that failed. */
class ReloadRequired extends Error {}

/** Records the version of the node that served the first view. */
export async function rememberVersion() {
  firstVersion ??= await readVersion();
}

/**
 * A component that loads a page and then shows it. After a failure it keeps trying.
 * @param {() => Promise<Function>} importView
 */
export function onDemand(importView) {
  /** @type {Function | undefined} */
  let view;
  /** @param {Route} route */
  return function OnDemand(route) {
    const [state, setState] = useState(/** @type {{ error?: Error }} */ ({}));
    const isLoaded = Boolean(view);
    useEffect(() => {
      if (isLoaded) return;
      const attempt = async () => {
        view = await load(importView);
        setState({});
      };
      const timer = setTimeout(() => attempt().catch((error) => setState({ error })), state.error ? RETRY_MS : 0);
      return () => clearTimeout(timer);
    }, [state, isLoaded]);
    if (view) return html`<${view} ...${route} />`;
    if (!state.error) return html`<${Pending} resource=${{}} />`;
    const reload = html`<button onClick=${() => location.reload()}>Reload the console</button>`;
    return html`
      <${Page} title="Page not loaded" actions=${state.error instanceof ReloadRequired && reload}>
        <${ErrorNotice} error=${state.error} />
      <//>
    `;
  };
}

/** @param {() => Promise<Function>} importView */
async function load(importView) {
  const [isUp, version] = await Promise.all([isNodeUp(), firstVersion && readVersion()]);
  if (!isUp)
    throw new Error('The node is not responding. Wait for it to recover, or open the console on another node.');
  if (version && version !== firstVersion) {
    throw new ReloadRequired(`The node now runs Hearth ${version}, and this console is from ${firstVersion}.`);
  }
  try {
    return await importView();
  } catch (cause) {
    throw new ReloadRequired('This page could not be loaded. The node may have been upgraded.', { cause });
  }
}

/** Unlike an import, this request can be repeated. */
const isNodeUp = () =>
  fetch('main.js', { method: 'HEAD', cache: 'no-store', signal: AbortSignal.timeout(TIMEOUT_MS) }).then(
    (response) => response.ok,
    () => false,
  );

/**
 * Only the functions API tells its version, and a proxy or a firewall may hide it.
 * @returns {Promise<string | undefined>}
 */
const readVersion = () =>
  send('/', { signal: AbortSignal.timeout(TIMEOUT_MS) })
    .then(async (response) => readResponse(await response.text()).version)
    .catch(() => undefined);
