import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { ErrorText } from '../../components/ErrorText.js';
import { Facts } from '../../components/Facts.js';
import { FunctionLink } from '../../components/FunctionLink.js';
import { MissingNodes } from '../../components/MissingNodes.js';
import { Page } from '../../components/Page.js';
import { Payload } from '../../components/Payload.js';
import { Pending } from '../../components/Pending.js';
import { Time } from '../../components/Time.js';
import { formatJson, plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl, spacePath, withQuery } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';
import { DeadLetterActions } from './DeadLetterActions.js';

/** @param {Route} route */
export function DeadLetterPage({ space, id }) {
  const path = spacePath(space, 'dead-letters');
  /** @type {Resource<Api['DeadLetterSearch']>} */
  const search = useResource(withQuery(path, { id }));
  const letter = search.data?.deadLetters[0];
  const leave = () => location.assign(pageUrl(space, ['dead-letters']));
  const actions = html`<${DeadLetterActions} count=${search.data?.total} space=${space} filter=${{ ids: [id] }} onDone=${leave} />`;
  const facts = letter && {
    Function: html`<${FunctionLink} ...${letter} />`,
    Event: letter.eventId && html`<a href=${pageUrl(space, ['events', letter.eventId])}>${plain(letter.eventId)}</a>`,
    Destination: letter.destination && JSON.stringify(letter.destination),
    Reason: letter.code,
    Message: html`<${ErrorText} text=${letter.message} />`,
    Attempts: letter.attempts,
    Accepted: html`<${Time} at=${letter.acceptedAtMs} />`,
    'Failed at': html`<${Time} at=${letter.diedAtMs} />`,
  };
  return html`
    <${Page} title="Dead letter" about=${id} actions=${actions}>
      <${Pending} resource=${search} />
      <${MissingNodes} nodes=${search.data?.missing} />
      ${search.data?.total === 0 && html`<${Empty} title="Dead letter not found">It may have been redriven or deleted.<//>`}
      ${
        letter &&
        html`
        <${Card}><${Facts} facts=${facts} /><//>
        ${letter.answer && html`<${Card} title="Last response"><${Payload} text=${letter.answer} /><//>`}
        <${Card} title="Event"><${Payload} text=${formatJson(letter.event ?? null)} /><//>
      `
      }
    <//>
  `;
}
