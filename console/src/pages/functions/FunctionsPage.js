import { Card } from '../../components/Card.js';
import { Empty } from '../../components/Empty.js';
import { Page } from '../../components/Page.js';
import { Pending } from '../../components/Pending.js';
import { Search } from '../../components/Search.js';
import { expectedCopies, readApplications } from '../../lib/applications.js';
import { functionState } from '../../lib/functions.js';
import { html } from '../../lib/html.js';
import { useLive } from '../../lib/live.js';
import { spacePath } from '../../lib/paths.js';
import { useCombined, useResource } from '../../lib/resource.js';
import { useState } from '../../vendor/hooks.js';
import { FunctionTable } from './FunctionTable.js';
import { NewFunction } from './NewFunction.js';
import { usageColumns, useLimits } from './usage.js';

/** @param {Route} route */
export function FunctionsPage({ space }) {
  const live = useLive(spacePath(space));
  /** @type {Resource<Api['Functions']>} */
  const list = useResource(spacePath(space, 'functions'), 30_000);
  const { data: applications } = useCombined([space], (signal) => readApplications(space, signal), 30_000);
  const limitsOf = useLimits(space, applications, list.data?.functions);
  const usage = usageColumns((row) => ({ ...row.activity, limits: limitsOf(row.functionId) }));
  const [search, setSearch] = useState('');
  const activities = new Map(live.activity?.functions.map((entry) => [entry.functionId, entry]));
  const rows = list.data?.functions.flatMap((record) => {
    const { functionId = '' } = record;
    const activity = activities.get(functionId);
    const copies = live.activity && expectedCopies(record, applications);
    const paused = Boolean(record.pausedAtMs);
    const text = [functionId, record.type, functionState(activity, copies), paused ? 'paused' : ''].join(' ');
    const isShown = text.toLowerCase().includes(search.trim().toLowerCase());
    return isShown ? [{ space, functionId, activity, copies, paused }] : [];
  });
  const empty = search
    ? html`<${Empty} title="No matching functions">Search by name, type or state.<//>`
    : html`
        <${Empty} title="No functions yet" command="hearth new --lang python hello && cd hello && hearth up">
          Choose “New function” if you have an image, or start from a template:
        <//>
      `;
  return html`
    <${Page} title="Functions" about="Space: ${space}" live=${live} actions=${html`<${NewFunction} space=${space} />`}>
      <${Card}>
        <${Search} label="Search by name, type or state" onChange=${setSearch} />
        <${Pending} resource=${list} />
        <${FunctionTable} rows=${rows} usage=${usage}>${empty}<//>
      <//>
    <//>
  `;
}
