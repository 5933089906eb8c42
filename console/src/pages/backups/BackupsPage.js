import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { Facts } from '../../components/Facts.js';
import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { Time } from '../../components/Time.js';
import { formatBytes, formatDuration, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { useResource } from '../../lib/resource.js';

const INTERVAL_MS = 5000;
const TEXT_LENGTH_MAX = 1000;
const WARNINGS_MAX = 20;

/** The schedule of the cluster's backups, and how the last one went. */
export function BackupsPage() {
  /** @type {Resource<Api['BackupReport']>} */
  const report = useResource('/v1/cluster/backups', INTERVAL_MS);
  const status = report.data?.status;
  const empty = html`
    <${Empty} title="No backups are scheduled" command="hearth cluster backup schedule s3://BUCKET/PREFIX">
      Choose an S3 bucket or a directory on the nodes:
    <//>
  `;
  return html`
    <${Page} title="Backups" about="Scheduled backups of the cluster's configuration and code">
      <${Card}>
        <${Pending} resource=${report} />
        ${report.data && (status ? renderStatus(status) : empty)}
      <//>
    <//>
  `;
}

/** @param {Api['BackupStatus']} status */
function renderStatus(status) {
  const { lastError, lastAttemptAt, lastSuccessAt, runningOn, warnings = [] } = status;
  const tiers = [status.keepDaily && `${status.keepDaily} daily`, status.keepWeekly && `${status.keepWeekly} weekly`];
  const facts = {
    'Last backup': lastSuccessAt
      ? html`<${Time} at=${lastSuccessAt} />, by node ${plain(status.node ?? '')}`
      : 'none yet',
    Location: status.location,
    Size: lastSuccessAt ? formatBytes(status.bytes ?? 0) : undefined,
    Encrypted: lastSuccessAt ? (status.isEncrypted ? 'yes' : 'no; run hearth cluster backup key') : undefined,
    'Running on': runningOn,
    Destination: status.destination,
    Schedule: `every ${formatDuration(status.everyMs)}, keeping ${[status.keep, ...tiers].filter(Boolean).join(' + ')}`,
  };
  return html`
    ${lastError && html`<p class="notice bad">The backup at <${Time} at=${lastAttemptAt} /> failed: ${plain(lastError, TEXT_LENGTH_MAX)}</p>`}
    ${warnings.slice(0, WARNINGS_MAX).map((text) => html`<p class="notice warn">${plain(text, TEXT_LENGTH_MAX)}</p>`)}
    <${Facts} facts=${facts} />
  `;
}
