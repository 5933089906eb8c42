// Saves what the user changed in a record, and keeps what others have changed meanwhile.

import { ApiError } from './api.js';
import { isObject, writeJson } from './json.js';
import { readChecked } from './resource.js';

const ATTEMPTS_MAX = 3;

/**
 * Applies the differences between the opened and the edited record to the stored one. Writes nothing if that already
 * has them, so a repeat after a lost response has no effect.
 * @param {OpenedRecord} opened
 * @param {unknown} edited
 * @param {(merged: any, unchanged: Fields, stored: any) => Promise<unknown>} write must send the header `unchanged`
 */
export async function saveEdit({ path, record }, edited, write) {
  for (let attempt = 1; ; attempt++) {
    const { data: stored, etag } = await readChecked(path);
    const merged = merge(record, edited, stored, []);
    if (isSame(merged, stored)) return;
    try {
      await write(merged, { 'if-match': etag ?? '' }, stored);
      return;
    } catch (error) {
      if (!(error instanceof ApiError && error.status === 412) || attempt === ATTEMPTS_MAX) throw error;
    }
  }
}

/**
 * The body of a `PATCH`.
 * @param {Record<string, unknown>} merged
 * @param {Record<string, unknown>} stored
 */
export const changedFields = (merged, stored) =>
  Object.fromEntries(Object.entries(merged).filter(([name, value]) => !isSame(value, stored[name])));

/** @type {(left: unknown, right: unknown) => boolean} */
const isSame = (left, right) => writeJson(left) === writeJson(right);

/**
 * Throws if the user and someone else have given one field different values.
 * @param {unknown} opened
 * @param {unknown} edited
 * @param {unknown} stored
 * @param {string[]} path
 * @returns {unknown}
 */
function merge(opened, edited, stored, path) {
  if (isSame(edited, opened) || isSame(edited, stored)) return stored;
  if (isSame(stored, opened)) return edited;
  // The API omits an empty object.
  const objects = [stored, edited, opened].map((value = {}) => value).filter(isObject);
  if (objects.length < 3) {
    const field = path.join('.') || 'the record';
    throw new Error(`Someone else has changed ${field}. Nothing was saved. Open this dialog again to see the change.`);
  }
  const [theirs, ours, before] = objects.map((object) => new Map(Object.entries(object)));
  const names = [...new Set([...theirs.keys(), ...ours.keys()])];
  return Object.fromEntries(
    names.map((name) => [name, merge(before.get(name), ours.get(name), theirs.get(name), [...path, name])]),
  );
}
