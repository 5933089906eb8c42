import { html } from '../lib/html.js';

/** @param {{ label: string, onChange: (text: string) => void }} props */
export function Search({ label, onChange }) {
  /** @param {{ currentTarget: HTMLInputElement }} event */
  const report = ({ currentTarget }) => onChange(currentTarget.value);
  return html`<input type="search" aria-label=${label} placeholder=${label} onInput=${report} />`;
}
