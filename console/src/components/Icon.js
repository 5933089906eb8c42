import { html } from '../lib/html.js';

/**
 * Outlines on a 16 by 16 grid.
 * @type {Fields}
 */
const PATHS = {
  overview: 'M2 2h5v6H2zM10 2h4v3h-4zM10 8h4v6h-4zM2 11h5v3H2z',
  applications: 'M8 1.5l6 3v7l-6 3-6-3v-7zM2 4.5l6 3 6-3M8 7.5v7',
  functions: 'M4.5 4.5L1 8l3.5 3.5M11.5 4.5L15 8l-3.5 3.5M9.5 3l-3 10',
  runs: 'M1 8h3l2-5.5 4 11L12 8h3',
  logs: 'M2 3h12M2 6.5h8M2 10h12M2 13.5h6',
  schedules: 'M8 1.5a6.5 6.5 0 100 13 6.5 6.5 0 000-13M8 4.5V8l2.5 1.5',
  storage: 'M2 4c0-3 12-3 12 0S2 7 2 4v8c0 3 12 3 12 0V4M2 8c0 3 12 3 12 0',
  cluster: 'M2 2h12v5H2zM2 9.5h12v5H2zM4.5 4.5h1M4.5 12h1',
  access: 'M3 7h10v7H3zM5 7V5a3 3 0 016 0v2M8 10v1',
  external: 'M6 3H2v11h11v-4M9 2h5v5M14 2L7 9',
};

/** @param {{ name: string }} props */
export function Icon({ name }) {
  return html`<svg class="icon" viewBox="0 0 16 16" aria-hidden="true"><path d=${PATHS[name]} /></svg>`;
}
