import { DeleteButton } from '../../components/DeleteButton.js';
import { DialogButton } from '../../components/DialogButton.js';
import { request } from '../../lib/api.js';
import { formatCount } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';

/**
 * Redrives or deletes the dead letters of a space that match a filter.
 * @param {{ which?: string, count?: number, space: string, filter: Api['DeadLetterFilter'], onDone: () => void }} props
 */
export function DeadLetterActions({ which = '', count, space, filter, onDone }) {
  if (!count) return null;
  const name = formatCount(count, 'dead letter');

  /**
   * A request has a time limit, so it is repeated while it makes progress.
   * @param {string} action
   * @param {string} done
   */
  async function change(action, done) {
    for (let total = 0; ;) {
      /** @type {Api['DeadLettersChanged']} */
      const { changed, remaining, missing } = await request('POST', spacePath(space, 'dead-letters', action), filter);
      total += changed;
      if (remaining > 0 && changed > 0) continue;
      const problems = missing.map(({ node, error }) => ` Node ${node}: ${error}.`).join('');
      const message = `${total === count ? '' : `${formatCount(total)} of `}${name} ${done}.${problems}`;
      if (problems && total < (count ?? 0)) throw new Error(message);
      onDone();
      return message;
    }
  }

  return html`
    <${DialogButton} label=${`Redrive ${which}`.trim()} title="Redrive ${name}" submit="Redrive"
      onSubmit=${() => change('redrive', 'queued again')}>
      <p>This applies only to the space ${space}. Each event is redelivered to the current version of its function. Fix the cause first.</p>
    <//>
    <${DeleteButton} label=${`Delete ${which}`.trim()} name=${name} target=${() => change('delete', 'deleted')}>
      This applies only to the space ${space}, and cannot be undone.
    <//>
  `;
}
