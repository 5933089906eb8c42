import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { MissingNodes } from '../../components/MissingNodes.js';
import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl, spacePath, widestPath, withQuery } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { DeadLetterActions } from './DeadLetterActions.js';
import { DeadLetterTable } from './DeadLetterTable.js';
import { ReasonTable } from './ReasonTable.js';

/** @param {Route} route */
export function DeadLettersPage({ space, query }) {
  const filter = { function: query.function, code: query.code };
  const path = `${filter.function ? spacePath(space) : widestPath(space)}/dead-letters`;
  /** @type {Resource<Api['DeadLetterSearch']>} */
  const search = useResource(withQuery(path, { ...filter, limit: 200 }));
  const { data, reload } = search;
  // Dead letters that the user has not seen stay as they are.
  const untilMs = data?.deadLetters[0]?.diedAtMs;
  const about = filter.function
    ? html`Filtered by function ${plain(filter.function)}. <a href=${pageUrl(space, ['dead-letters'])}>Show all</a>`
    : 'Events whose delivery failed permanently';
  const actions = html`
    <button onClick=${reload}>Refresh</button>
    <${DeadLetterActions} which="all" count=${data?.total} path=${path} filter=${{ ...filter, untilMs }} onDone=${reload} />
  `;
  return html`
    <${Page} title="Dead letters" about=${about} actions=${actions}>
      <${Pending} resource=${search} />
      <${MissingNodes} nodes=${data?.missing} />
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
        <${DeadLetterTable} search=${data} path=${path} onDone=${reload} />
      `
      }
    <//>
  `;
}
