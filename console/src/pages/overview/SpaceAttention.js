import { plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl, spacePath, withQuery } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { Attention } from './Attention.js';

const INTERVAL_MS = 30_000;

/**
 * What needs attention in one space. Its dead letters are not in the live data, since counting them takes a search.
 * @param {import('./Attention.js').AttentionProps} props
 */
export function SpaceAttention({ space, activity, applications }) {
  /** @type {Resource<Api['DeadLetterSearch']>} */
  const search = useResource(withQuery(spacePath(space, 'dead-letters'), { limit: 0 }), INTERVAL_MS);
  /** @type {Resource<Api['Findings']>} */
  const { data: report } = useResource(spacePath(space, 'findings'), INTERVAL_MS);
  /** @type {Problem[]} */
  const more = (search.data?.missing ?? []).map(({ node, error }) => ({
    level: 'warning',
    text: `The dead letters of node ${node} were not counted`,
    detail: plain(error),
    url: pageUrl(space, ['dead-letters']),
  }));
  const counted = { ...activity, deadLetters: search.data?.total };
  return html`<${Attention} space=${space} activity=${counted} applications=${applications} findings=${report?.findings} more=${more} />`;
}
