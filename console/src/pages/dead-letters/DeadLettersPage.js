import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { MissingNodes } from '../../components/MissingNodes.js';
import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { formatCount, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl, spacePath, withQuery } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { isAdmin } from '../../lib/session.js';
import { DeadLetterActions } from './DeadLetterActions.js';
import { DeadLetterTable } from './DeadLetterTable.js';
import { ReasonTable } from './ReasonTable.js';

/** @param {Route} route */
export function DeadLettersPage({ space, query }) {
  const filter = { function: query.function, code: query.code };
  /** @type {Resource<Api['DeadLetterSearch']>} */
  const search = useResource(withQuery(spacePath(space, 'dead-letters'), { ...filter, limit: 200 }));
  const { data, reload } = search;
  // Dead letters that the user has not seen stay as they are. A missing node may return with some from before the cut-off.
  const untilMs = data?.missing.length ? undefined : data?.deadLetters[0]?.diedAtMs;
  const about = filter.function
    ? html`Filtered by function ${plain(filter.function)}. <a href=${pageUrl(space, ['dead-letters'])}>Show all</a>`
    : `Events of the space ${space} whose delivery failed permanently`;
  const actions = html`
    <button onClick=${reload}>Refresh</button>
    ${untilMs && html`<${DeadLetterActions} which="all" count=${data?.total} space=${space} filter=${{ ...filter, untilMs }} onDone=${reload} />`}
  `;
  return html`
    <${Page} title="Dead letters" about=${about} actions=${actions}>
      <${Pending} resource=${search} />
      <${MissingNodes} nodes=${data?.missing} />
      ${data && data.total > 0 && !untilMs && html`<p class="notice">Until all nodes respond, you can only change dead letters that you select.</p>`}
      ${isAdmin() && html`<${OtherSpaces} space=${space} />`}
      ${
        data?.total === 0 &&
        html`
        <${Card}>
          <${Empty} title="No dead letters">Events that cannot be delivered are kept here until you redrive or delete them.<//>
        <//>
      `
      }
      ${
        data &&
        data.total > 0 &&
        html`
        <${ReasonTable} reasons=${data.reasons} untilMs=${untilMs} onDone=${reload} />
        <${DeadLetterTable} search=${data} space=${space} onDone=${reload} />
      `
      }
    <//>
  `;
}

/**
 * An admin's overview counts the dead letters of all spaces, so this page says where the others are.
 * @param {{ space: string }} props
 */
function OtherSpaces({ space }) {
  /** @type {Resource<Api['DeadLetterSearch']>} */
  const { data } = useResource('/v1/cluster/dead-letters?limit=0');
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const reason of data?.reasons ?? []) counts.set(reason.space, (counts.get(reason.space) ?? 0) + reason.count);
  counts.delete(space);
  const links = [...counts].map(
    ([name, count]) => html` <a href=${pageUrl(name, ['dead-letters'])}>${name} (${formatCount(count)})</a>`,
  );
  return links.length > 0 && html`<p>Other spaces with dead letters:${links}</p>`;
}
