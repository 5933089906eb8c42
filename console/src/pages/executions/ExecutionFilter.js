import { Field } from '../../components/Field.js';
import { html } from '../../lib/html.js';
import { pageUrl, spacePath } from '../../lib/paths.js';
import { useResource } from '../../lib/resource.js';

/** No function has this name, since it has a space. */
const ANY = 'Show all';

/** @type {Api['Execution']['status'][]} */
const STATUSES = ['accepted', 'queued', 'running', 'succeeded', 'failed', 'cancelled', 'expired'];

/**
 * Selects executions by function and status. The selection is in the address, so that it can be linked to.
 * @param {{ space: string, filter: Fields }} props
 */
export function ExecutionFilter({ space, filter }) {
  /** @type {Resource<Api['Functions']>} */
  const list = useResource(spacePath(space, 'functions'));
  const functionIds = list.data?.functions.flatMap(({ functionId }) => functionId ?? []) ?? [];

  /**
   * @param {string} label
   * @param {string} name
   * @param {string[]} values
   */
  function select(label, name, values) {
    const selected = filter[name] || ANY;
    /** @param {{ currentTarget: HTMLSelectElement }} event */
    const change = ({ currentTarget: { value } }) =>
      location.assign(pageUrl(space, ['executions'], { ...filter, [name]: value === ANY ? undefined : value }));
    // The address may name a function that was deleted.
    const options = [...new Set([ANY, ...values, selected])];
    return html`<${Field} label=${label} options=${options} value=${selected} onChange=${change} />`;
  }

  return html`<div class="columns">${select('Function', 'function', functionIds)}${select('Status', 'status', STATUSES)}</div>`;
}
