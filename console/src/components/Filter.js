import { html } from '../lib/html.js';
import { pageUrl, spacePath } from '../lib/paths.js';
import { useResource } from '../lib/resource.js';
import { useLayoutEffect, useState } from '../vendor/hooks.js';
import { Field } from './Field.js';
import { Period } from './Period.js';

/** No function has this name, since it has a space. */
const ANY = 'Show all';

/**
 * Selects the rows of a page by function, status, text and period. The selection is in the address, so that it can be linked to.
 * @param {{ space: string, page: string, filter: Fields, statuses?: string[], searchLabel?: string, withPeriod?: boolean }} props
 */
export function Filter({ space, page, filter, statuses, searchLabel, withPeriod }) {
  /** @type {Resource<Api['Functions']>} */
  const list = useResource(spacePath(space, 'functions'));
  const functionIds = list.data?.functions.flatMap(({ functionId }) => functionId ?? []) ?? [];
  const [isOpen, setOpen] = useState(false);
  const activeCount = [filter.function, filter.status, filter.last || filter.fromMs || filter.toMs].filter(
    Boolean,
  ).length;
  const [search, setSearch] = useState(filter.search);
  useLayoutEffect(() => setSearch(filter.search), [filter.search]);

  /** @param {Fields} changed */
  const apply = (changed) => location.assign(pageUrl(space, [page], { ...filter, search, ...changed }));

  /**
   * @param {string} label
   * @param {string} name
   * @param {string[]} values
   */
  function select(label, name, values) {
    const selected = filter[name] || ANY;
    /** @param {{ currentTarget: HTMLSelectElement }} event */
    const change = ({ currentTarget: { value } }) => apply({ [name]: value === ANY ? '' : value });
    // The address may name a function that was deleted.
    const options = [...new Set([ANY, ...values, selected])];
    return html`<${Field} label=${label} options=${options} value=${selected} onChange=${change} />`;
  }

  /** @param {{ currentTarget: HTMLInputElement }} event */
  const type = ({ currentTarget }) => setSearch(currentTarget.value);

  // A search reads the disks of all nodes, so it does not run at each key.
  /** @param {SubmitEvent} event */
  function submit(event) {
    event.preventDefault();
    apply({});
  }

  const searchForm = html`
    <form class="search" role="search" onSubmit=${submit}>
      <${Field} label=${searchLabel} type="search" placeholder=${searchLabel} value=${search ?? ''} onInput=${type} />
      <button>Search</button>
      <button type="button" class="phone-only" aria-expanded=${isOpen} onClick=${() => setOpen(!isOpen)}>
        Filters${activeCount > 0 && ` (${activeCount})`}
      </button>
    </form>
  `;
  return html`
    <div class=${searchLabel && !isOpen ? 'filters collapsed' : 'filters'}>
      ${searchLabel && searchForm}
      ${select('Function', 'function', functionIds)}
      ${statuses && select('Status', 'status', statuses)}
      ${withPeriod && html`<${Period} filter=${filter} onChange=${apply} />`}
    </div>
  `;
}
