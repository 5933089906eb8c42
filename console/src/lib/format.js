// Numbers, times and foreign text, as people read them.

import { readJson, writeJson } from './json.js';

const NUMBER = new Intl.NumberFormat('en', { maximumSignificantDigits: 3 });
/** @type {Intl.DateTimeFormatOptions} */
const CLOCK = { hour: '2-digit', minute: '2-digit', second: '2-digit', hourCycle: 'h23', timeZoneName: 'short' };
const TIME = new Intl.DateTimeFormat('en', CLOCK);
const DATE_AND_TIME = new Intl.DateTimeFormat('en', { ...CLOCK, year: 'numeric', month: 'short', day: 'numeric' });

/** Omitting less would not make up for the note that replaces it. */
const OMITTED_LENGTH_MIN = 40;
/** Characters that reorder or hide text. */
const CONTROLS = /(?![\t\n\r])[\p{Cc}\p{Bidi_Control}]/gu;

/**
 * Text of a user or a function, cut to a length that is quick to lay out, with control characters made visible.
 * @param {string} text
 */
export function plain(text, lengthMax = 300) {
  const shown = text
    .slice(0, lengthMax)
    .replace(CONTROLS, (control) => `\\u${control.charCodeAt(0).toString(16).padStart(4, '0')}`);
  return text.length > lengthMax ? `${shown}… (${formatCount(text.length - lengthMax, 'more character')})` : shown;
}

/**
 * Like `plain`, but omits the middle: Python names the exception at the end of a traceback, and JavaScript at the start.
 * @param {string} text
 */
export function excerpt(text, lengthMax = 300) {
  const omitted = text.length - lengthMax;
  if (omitted < OMITTED_LENGTH_MIN) return plain(text, Infinity);
  const half = lengthMax / 2;
  return plain(
    `${text.slice(0, half)} … (${formatCount(omitted, 'character')} omitted) … ${text.slice(-half)}`,
    Infinity,
  );
}

/**
 * @param {number} count
 * @param {string} [noun] in the singular
 */
export const formatCount = (count, noun) =>
  count.toLocaleString('en') + (noun ? ` ${noun}${count === 1 ? '' : 's'}` : '');

/** @param {number | null} [rate] */
export const formatRate = (rate) => NUMBER.format(Number((rate ?? 0).toFixed(2)));

/** @param {number | null} [ms] */
export function formatDuration(ms) {
  if (ms == null) return '–';
  if (ms < 1000) return `${NUMBER.format(Math.max(ms, 0))} ms`;
  if (ms < 120_000) return `${NUMBER.format(ms / 1000)} s`;
  if (ms < 7_200_000) return `${Math.round(ms / 60_000)} min`;
  return ms < 259_200_000 ? `${Math.round(ms / 3_600_000)} h` : `${Math.round(ms / 86_400_000)} days`;
}

/**
 * A time with its zone, and with its date unless that is today.
 * @param {Date} date
 */
export const formatTime = (date) =>
  (date.toDateString() === new Date().toDateString() ? TIME : DATE_AND_TIME).format(date);

/**
 * A date and time in another zone. Empty if the browser does not know the zone.
 * @param {Date} date
 * @param {string} timeZone
 */
export function formatTimeIn(date, timeZone) {
  try {
    return date.toLocaleString('en', { ...CLOCK, month: 'short', day: 'numeric', timeZone });
  } catch {
    return '';
  }
}

/** @param {number} bytes */
export function formatBytes(bytes) {
  const power = Math.min(3, Math.floor(Math.log2(bytes || 1) / 10));
  return `${NUMBER.format(bytes / 1024 ** power)} ${['bytes', 'KiB', 'MiB', 'GiB'][power]}`;
}

/** @param {unknown} value */
export const formatJson = (value) => writeJson(value, 2);

/**
 * Indents compact JSON, unless that would change it in another way, such as by dropping a repeated key.
 * @param {string} text
 */
export function indentJson(text) {
  try {
    const value = readJson(text);
    return writeJson(value) === text ? formatJson(value) : text;
  } catch {
    return text;
  }
}

/**
 * Parses what the user typed; `undefined` for nothing.
 * @param {string} label the field, for the error
 * @param {string} text
 */
export function parseJson(label, text) {
  try {
    return text.trim() ? readJson(text) : undefined;
  } catch (cause) {
    throw new Error(`${label} is not valid JSON: ${/** @type {Error} */ (cause).message}`, { cause });
  }
}
