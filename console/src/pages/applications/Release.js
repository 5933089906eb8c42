import { Badge } from '../../components/Badge.js';
import { ErrorText } from '../../components/ErrorText.js';
import { Time } from '../../components/Time.js';
import { formatCount, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';

/** More than a node keeps, so the end of a traceback is not cut off. */
const OUTPUT_LENGTH_MAX = 10_000;

/** @param {{ release: Api['ReleaseView'], children: Children }} props */
export function Release({ release, children }) {
  const { number, status, author, commit, createdAtMs, restores, changes = [], step, error, output } = release;
  const changeList = html`
    <details open=${status === 'live'}>
      <summary>${formatCount(changes.length, 'change')}</summary>
      <ul>${changes.map((change) => html`<li>${plain(describeChange(change), 1000)}</li>`)}</ul>
    </details>
  `;
  return html`
    <li class="stack">
      <div class="row spread">
        <div>
          <div class="row"><h3>Release ${number}</h3><${Badge} state=${status} /></div>
          <p class="muted">
            <${Time} at=${createdAtMs} /> · ${plain(author)}
            ${commit && html` · <code title=${plain(commit)}>${plain(shortenCommit(commit))}</code>`}
            ${restores && ` · restores release ${restores}`}
          </p>
        </div>
        ${children}
      </div>
      ${step && html`<p>${plain(step)}</p>`}
      ${error && html`<div class="notice bad"><${ErrorText} text=${error} /></div>`}
      ${output && html`<div class="logs" tabindex="0" role="group" aria-label="Output of release ${number}"><div>${plain(output, OUTPUT_LENGTH_MAX)}</div></div>`}
      ${changes.length > 0 && changeList}
    </li>
  `;
}

/** @param {Api['RecordChange']} change */
const describeChange = ({ action, kind, name, fields = [] }) =>
  `${action} ${kind} ${name}${fields.length > 0 ? `: ${fields.join(', ')}` : ''}`;

/**
 * Keeps what follows the hash, such as `-dirty`.
 * @param {string} commit
 */
const shortenCommit = (commit) => commit.replace(/^([\da-f]{12})[\da-f]+/, '$1');
