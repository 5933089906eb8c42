import { formatCount, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { Attention } from './Attention.js';

const INTERVAL_MS = 30_000;
const RECORDS_MAX = 20;

/**
 * What needs attention in the cluster, including access that an admin may not have intended.
 * @param {import('./Attention.js').AttentionProps} props
 */
export function ClusterAttention({ space, activity, applications }) {
  /** @type {Resource<Api['Attention']>} */
  const access = useResource('/v1/cluster/attention', INTERVAL_MS);
  /** @type {Resource<Api['BackupReport']>} */
  const backups = useResource('/v1/cluster/backups', INTERVAL_MS);
  /** @type {Resource<Api['Findings']>} */
  const { data: report } = useResource('/v1/cluster/findings', INTERVAL_MS);
  const more = [...findProblems(space, access)];
  const lastError = backups.data?.status?.lastError;
  if (lastError) {
    more.push({
      level: 'warning',
      text: 'The last backup failed',
      detail: plain(lastError),
      url: pageUrl(space, ['backups']),
    });
  }
  return html`<${Attention} space=${space} activity=${activity} applications=${applications} findings=${report?.findings} more=${more} />`;
}

/**
 * @param {string} space
 * @param {Resource<Api['Attention']>} access
 * @returns {Generator<Problem>}
 */
function* findProblems(space, { data, error }) {
  const url = pageUrl(space, ['spaces']);
  if (error) yield { level: 'warning', text: 'Privileges were not checked', detail: error.message, url };
  if (!data) return;
  const { openSignUp, records, uncheckedImages, uncheckedNodes = [] } = data;
  if (openSignUp.length > 0) {
    yield {
      level: 'warning',
      text: 'Anyone can sign up and run containers',
      detail: `set auth.sign_up to "admin" on ${openSignUp.join(', ')}`,
      url: pageUrl(space, ['users']),
    };
  }
  yield* records.slice(0, RECORDS_MAX).map(describeRecord);
  if (records.length > RECORDS_MAX) {
    const text = `${formatCount(records.length - RECORDS_MAX, 'more record')} would be rejected`;
    yield { level: 'warning', text, detail: 'GET /v1/cluster/attention lists all', url };
  }
  if (uncheckedNodes.length > 0) {
    yield { level: 'warning', text: 'Sign-up was not checked on all nodes', detail: uncheckedNodes.join(', '), url };
  }
  if (uncheckedImages > 0) {
    yield { level: 'warning', text: `${formatCount(uncheckedImages, 'image')} could not be checked yet`, url };
  }
}

/**
 * @param {Api['AttentionRecord']} record
 * @returns {Problem}
 */
function describeRecord({ reason, value, space, functionId, version }) {
  const name = `${space}/${functionId}${version ? `:${version}` : ''}`;
  const tab = reason === 'system_events' ? 'subscriptions' : version ? 'versions' : 'settings';
  const [text, detail] = {
    capability: [`${name} has the capability ${value}`, 'only admins can grant it, but the space has members'],
    image: [`${name} runs ${value}`, 'its space may not use this image'],
    system_events: [`${name} receives ${value} from all spaces`, 'members of its space can read these events'],
  }[reason];
  return { level: 'warning', text, detail, url: pageUrl(space, ['functions', functionId, tab]) };
}
