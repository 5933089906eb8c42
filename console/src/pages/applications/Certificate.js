import { Badge } from '../../components/Badge.js';
import { Time } from '../../components/Time.js';
import { plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';

/** @param {{ certificate: Api['CertificateStatus'] }} props */
export function Certificate({ certificate: { source, state, expiresAtMs, error, nextAttemptAtMs } }) {
  return html`
    <p>
      <${Badge} state=${state} />
      ${source !== 'none' && (source === 'acme' ? ' issued through ACME' : ' uploaded')}
      ${expiresAtMs && html`, valid until <${Time} at=${expiresAtMs} />`}
    </p>
    ${error && html`<p class="bad">The last certificate request failed: ${plain(error, 1000)}</p>`}
    ${nextAttemptAtMs && html`<p class="muted">Next attempt: <${Time} at=${nextAttemptAtMs} /></p>`}
  `;
}

/**
 * Says how to get a certificate, once for a table of domains.
 * @param {{ certificates?: (Api['CertificateStatus'] | undefined)[] }} props
 */
export function CertificateHint({ certificates }) {
  if (!certificates?.some((it) => it?.state === 'missing' || it?.state === 'expired')) return null;
  return html`
    <p class="muted">For HTTPS, run <code>hearth certificate upload</code> or, for a public name, <code>hearth certificate acme enable</code>.</p>
  `;
}
