// Reads and writes JSON without changing its numbers. `JSON.parse` alone rounds integers beyond 2^53, and turns 1.0 into 1.

/** The fields of the API whose values are a user's own JSON. The console shows them, and never calculates with them. */
const USER_FIELDS = ['data', 'value', 'progress'];
const TOO_DEEP = 'This JSON is nested too deeply for the browser. Read it with the CLI.';
const LARGE_INTEGER = /^-?\d{16,}$/;
/** Other responses, such as most live reports, are read without a reviver, which is several times faster. */
const NEEDS_REVIVER = new RegExp(`[:,[]\\s*-?\\d{16}|"(${USER_FIELDS.join('|')})":`);

/** A number that JavaScript would write differently. */
class ExactNumber extends Number {
  /** @param {string} source */
  constructor(source) {
    super(source);
    this.source = source;
  }

  toString() {
    return this.source;
  }

  toJSON() {
    return JSON.rawJSON(this.source);
  }
}

/**
 * Parses JSON, so that `writeJson` returns each number as it was written.
 * @param {string} text
 */
export function readJson(text) {
  if (!JSON.rawJSON) throw new Error('This browser is too old. The console needs one from April 2025 or later.');
  return JSON.parse(text, (_name, value, { source = '' } = {}) =>
    typeof value === 'number' && String(value) !== source ? new ExactNumber(source) : value,
  );
}

/**
 * Like `readJson`, but the node's own measurements, such as a rate of `0.0`, are ordinary numbers.
 * @param {string} text
 */
export function readResponse(text) {
  if (!NEEDS_REVIVER.test(text)) return JSON.parse(text);
  try {
    return withOrdinaryNumbers(readJson(text));
  } catch (error) {
    // A payload can be nested too deeply for a reviver. The rest of its record is still needed.
    if (error instanceof RangeError) return withOrdinaryNumbers(JSON.parse(text), TOO_DEEP);
    throw error;
  }
}

/**
 * @param {unknown} value
 * @param {number} [indent]
 */
export const writeJson = (value, indent) => JSON.stringify(value, null, indent);

/**
 * Whether a value is a JSON object.
 * @param {unknown} value
 * @returns {value is Record<string, unknown>}
 */
export const isObject = (value) => value instanceof Object && Object.getPrototypeOf(value) === Object.prototype;

/**
 * @param {any} value changed in place
 * @param {string} [placeholder] replaces the user's own JSON
 * @returns {any}
 */
function withOrdinaryNumbers(value, placeholder) {
  if (value instanceof ExactNumber) return LARGE_INTEGER.test(value.source) ? value : value.valueOf();
  if (!(value instanceof Object)) return value;
  for (const [name, field] of Object.entries(value))
    value[name] = USER_FIELDS.includes(name) ? (placeholder ?? field) : withOrdinaryNumbers(field, placeholder);
  return value;
}
