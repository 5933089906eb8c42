import { html } from '../../lib/html.js';

/** What a resume does, and its options `latest` and `force`. */
export function ResumeChoices() {
  return html`
    <p>A workflow continues at the operation that failed. Completed steps do not run again. Fix the cause first.</p>
    <label><input type="checkbox" name="latest" /> Use the latest code</label>
    <label><input type="checkbox" name="force" /> Force: resume even if steps ran after the failure, or a step's outcome is unknown</label>
  `;
}

/** What `latest` does to a workflow that waits. */
export function LatestNotice() {
  return html`
    <p>A workflow keeps its steps, waits and callbacks. If its history is incompatible with the latest code, it is left unchanged.</p>
    <input type="hidden" name="latest" value="on" />
  `;
}

/**
 * The body of the request, from the fields of either.
 * @param {Fields} fields
 */
export const resumeOptions = ({ force, latest }) => ({ force: Boolean(force), latest: Boolean(latest) });
