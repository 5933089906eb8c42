import { Badge } from '../../components/Badge.js';
import { Card } from '../../components/Card.js';
import { plain } from '../../lib/format.js';
import { html } from '../../lib/html.js';
import { Diagnosis } from './Diagnosis.js';

/** Each takes a search of the nodes' disks. */
const DIAGNOSES_MAX = 5;

/**
 * What is wrong, the worst first, each with a link to where it can be fixed.
 * @param {{ problems: Problem[] }} props
 */
export function Problems({ problems }) {
  if (problems.length === 0) return null;
  const sorted = problems.toSorted((left, right) => left.level.localeCompare(right.level));
  const diagnosed = sorted.flatMap(({ subject }) => subject ?? []).slice(0, DIAGNOSES_MAX);
  const items = sorted.map(
    ({ level, text, detail, url, subject }) => html`
      <li class="row" key=${text}>
        <${Badge} state=${level} /><a href=${url}>${plain(text)}</a><span class="muted multiline">${detail}</span>
        ${subject && diagnosed.includes(subject) && html`<${Diagnosis} ...${subject} />`}
      </li>
    `,
  );
  return html`<${Card} title="Needs attention"><ul class="list">${items}</ul><//>`;
}
