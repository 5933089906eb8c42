import { Card } from '../../components/Card.js';
import { DialogButton } from '../../components/DialogButton.js';
import { ErrorText } from '../../components/ErrorText.js';
import { FunctionLink } from '../../components/FunctionLink.js';
import { Pending } from '../../components/Pending.js';
import { Table } from '../../components/Table.js';
import { Time } from '../../components/Time.js';
import { ApiError, request } from '../../lib/api.js';
import { plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { pageUrl, spacePath, withQuery } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';

const PAGE_LEN = 50;
/** A request may read thousands of records from the store. */
const INTERVAL_MS = 10_000;

/**
 * The events in the groups of a space, each group in the order in which it runs. Shows nothing if there are none.
 * @param {{ space: string, after?: string }} props
 */
export function GroupedEvents({ space, after }) {
  const path = spacePath(space, 'groups', 'events');
  /** @type {Resource<Api['GroupedEvents']>} */
  const list = useResource(withQuery(path, { after, limit: PAGE_LEN }), INTERVAL_MS);
  const { events = [], next } = list.data ?? {};
  if (!events.length && !next && !after && !list.error) return null;

  /**
   * @param {string} method
   * @param {string[]} segments the event's ID, and what follows it
   * @param {string} done
   */
  async function change(method, segments, done) {
    try {
      await request(method, spacePath(space, 'groups', 'events', ...segments));
      return done;
    } catch (error) {
      if (error instanceof ApiError && error.status === 404)
        return 'The event is no longer waiting, so nothing was changed.';
      throw error;
    } finally {
      list.reload();
    }
  }

  const cancel = (/** @type {string} */ id) => change('DELETE', [id], 'Cancelled the event.');
  const retry = (/** @type {string} */ id) => change('POST', [id, 'retry'], 'The next attempt starts now.');

  /** @param {Api['GroupedEvent']} row */
  const retryButton = (row) => html`
    <${DialogButton} label="Retry now" onSubmit=${() => retry(row.id)}>
      <p>The event skips the wait before its next attempt, and keeps its place in its group.</p>
    <//>
  `;

  /** @type {Column<Api['GroupedEvent']>[]} */
  const columns = [
    { title: 'Function', cell: (row) => html`<${FunctionLink} space=${space} functionId=${row.functionId} />` },
    { title: 'Group', cell: (row) => plain(row.group) },
    { title: 'Type', cell: (row) => plain(row.eventType) },
    {
      title: 'Event',
      kind: 'wide',
      cell: (row) => html`<a href=${pageUrl(space, ['events', row.eventId])}>${plain(row.eventId)}</a>`,
    },
    { title: 'Accepted', kind: 'number', cell: (row) => html`<${Time} at=${row.acceptedAtMs} />` },
    { title: 'Last attempt', kind: 'number', cell: (row) => html`<${Time} at=${row.startedAtMs} />` },
    { title: 'Next attempt', kind: 'number', cell: (row) => html`<${Time} at=${row.nextAttemptAtMs} />` },
    { title: 'Last error', cell: (row) => (row.error ? html`<${ErrorText} text=${row.error.message} />` : '–') },
    {
      title: 'Actions',
      cell: (row) => html`
        ${row.startedAtMs && retryButton(row)}
        <${DialogButton} label="Cancel event" tone="danger" onSubmit=${() => cancel(row.id)}>
          <p>The event is not delivered to this function again, and the next one in its group may start.</p>
        <//>
      `,
    },
  ];
  return html`
    <${Card} title="Events in the groups of space ${plain(space)}">
      <${Pending} resource=${list} />
      <${Table} label="Events in groups" columns=${columns} rows=${events} keys=${['id']}>
        <p class="muted">No events on this page.</p>
      <//>
      <p>
        ${after && html`<a href=${pageUrl(space, ['queues'])}>First page</a> `}
        ${next && html`<a href=${pageUrl(space, ['queues'], { after: next })}>Next page</a>`}
      </p>
    <//>
  `;
}
