import { html } from '../../lib/html.js';
import { spacePath, withQuery } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { Attention } from './Attention.js';

/**
 * What needs attention in one space. Its dead letters are not in the live data, since counting them takes a search.
 * @param {{ space: string, activity: Api['Activity'] }} props
 */
export function SpaceAttention({ space, activity }) {
  /** @type {Resource<Api['DeadLetterSearch']>} */
  const search = useResource(withQuery(spacePath(space, 'dead-letters'), { limit: 0 }));
  return html`<${Attention} space=${space} activity=${{ ...activity, deadLetters: search.data?.total }} />`;
}
