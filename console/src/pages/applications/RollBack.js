import { DialogButton } from '../../components/DialogButton.js';
import { Facts } from '../../components/Facts.js';
import { Pending } from '../../components/Pending.js';
import { request, requestOrAsk } from '../../lib/api.js';
import { plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { spacePath } from '../../lib/paths.js';
import { useCombined } from '../../lib/resource.js';

/**
 * Puts an earlier release into service again, after showing which versions change.
 * @param {{ application: Api['ApplicationView'], release: Api['ReleaseView'], onDone: () => void }} props
 */
export function RollBack({ application, release, onDone }) {
  const { space, name, functions: before = {} } = application;
  const { number, functions: after = {} } = release;
  const path = spacePath(space, 'applications', name, 'rollback');

  async function rollBack() {
    /** @type {Api['ReleasePlan']} */
    const plan = await requestOrAsk('POST', path, { release: number });
    onDone();
    return plan.release
      ? [
          `Started the rollback as release ${plan.release.number}.`,
          ...(plan.notes ?? []).map((text) => `Note: ${text}.`),
          ...(plan.warnings ?? []).map((text) => `Warning: ${text}.`),
        ].join(' ')
      : `Release ${number} is identical to the live release.`;
  }

  /** @param {number} [version] */
  const describe = (version) => (version ? `version ${version}` : 'absent');
  const changed = Object.keys({ ...before, ...after }).filter((id) => before[id] !== after[id]);
  const facts = Object.fromEntries(changed.map((id) => [id, `${describe(before[id])} → ${describe(after[id])}`]));
  return html`
    <${DialogButton} label="Roll back to this release" title="Roll ${name} back to release ${number}" submit="Roll back" once onSubmit=${rollBack}>
      <p>A new release restores its functions, domains, subscriptions and schedules, and deletes any that were added later.</p>
      <p>It does not undo release commands, such as migrations, and it keeps authentication that was added later.</p>
      ${application.deploying && html`<p class="notice warn">Release ${application.deploying} is in progress. The rollback cancels it.</p>`}
      ${changed.length > 0 && html`<${Facts} facts=${facts} />`}
      <${Warnings} path=${path} release=${number} />
    <//>
  `;
}

/**
 * What a dry run of the rollback warns about.
 * @param {{ path: string, release: number }} props
 */
function Warnings({ path, release }) {
  /** @type {Resource<Api['ReleasePlan']>} */
  const plan = useCombined([path, release], () => request('POST', `${path}?dryRun=true&confirm=true`, { release }));
  return html`
    <${Pending} resource=${plan} />
    ${plan.data?.warnings?.map((text) => html`<p class="notice warn">Warning: ${plain(text, 1000)}.</p>`)}
  `;
}
