// What the tests of forms share: exact numbers, other clients, and a network that loses or delays requests.

import assert from 'node:assert/strict';
import { button, visit } from './browser.js';
import { api, send } from './cluster.js';

export const LARGE = '1234567890123456789';
export const exact = (text) => JSON.rawJSON(text);

/** Reads a record with each number as it is written, so that it can be compared and sent back unchanged. */
export async function stored(path) {
  const response = await send('GET', path);
  const text = await response.text();
  assert.ok(response.ok, `${path}: ${text}`);
  return JSON.parse(text, (name, value, { source }) => {
    if (name === 'next' || name === 'last') return undefined;
    return typeof value === 'number' && String(value) !== source ? exact(source) : value;
  });
}

/** Changes some fields of a record, as another client. */
export const changeElsewhere = async (path, fields) => api('PUT', path, { ...(await stored(path)), ...fields });

/** Opens a dialog of a page, or of the row with this text, and fills in its fields by label. */
export async function openDialog(page, { at, row, opener, fields = {} }) {
  if (at) await visit(page, at);
  await button(row ? page.getByRole('row').filter({ hasText: row }) : page, opener).click();
  const dialog = page.getByRole('dialog');
  await dialog.getByText('Loading…').waitFor({ state: 'detached' });
  for (const [label, value] of Object.entries(fields)) {
    const field = dialog.getByLabel(label).first();
    if ((await field.evaluate((element) => element.tagName)) === 'SELECT') await field.selectOption(value);
    else await field.fill(typeof value === 'function' ? value(await field.inputValue()) : value);
  }
  return dialog;
}

export const press = (dialog) => dialog.getByRole('button').first().click();

export async function submit(dialog) {
  await press(dialog);
  await dialog.waitFor({ state: 'hidden' });
}

/** Submits a dialog, expects an error, and closes it. */
export async function reject(dialog, error) {
  await press(dialog);
  await dialog.getByRole('alert').filter({ hasText: error }).waitFor();
  await button(dialog, 'Cancel').click();
  await dialog.waitFor({ state: 'hidden' });
}

/** The page's next change with such a URL reaches the node, and its response is lost. */
export const loseResponse = (page, pattern) =>
  page.evaluate((pattern) => {
    const { fetch } = window;
    window.fetch = async (url, options) => {
      const response = await fetch(url, options);
      if ((options?.method ?? 'GET') === 'GET' || !pattern.test(url)) return response;
      window.fetch = fetch;
      throw new TypeError('Failed to fetch');
    };
  }, pattern);

/** Holds back the page's changes. The returned function sends them, and returns their number. */
export async function holdChanges(page) {
  await page.evaluate(() => {
    const { fetch } = window;
    const held = [];
    window.fetch = async (url, options) => {
      if ((options?.method ?? 'GET') !== 'GET') await new Promise((resolve) => held.push(resolve));
      return fetch(url, options);
    };
    window.release = () => {
      window.fetch = fetch;
      return held.map((resolve) => resolve()).length;
    };
  });
  return () => page.evaluate(() => window.release());
}
