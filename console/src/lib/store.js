import { useLayoutEffect, useState } from '../vendor/hooks.js';

/**
 * A value that several components show.
 * @template Value
 */
export class Store {
  /** @type {Set<(value: Value) => void>} */
  listeners = new Set();

  /** @param {Value} value */
  constructor(value) {
    this.value = value;
  }

  /** @param {Value} value */
  set(value) {
    this.value = value;
    this.listeners.forEach((listener) => listener(value));
  }
}

/**
 * Returns the value of a store, and renders the component again when it changes.
 * @template Value
 * @param {Store<Value>} store
 */
export function useStore(store) {
  const [, update] = useState(store.value);
  useLayoutEffect(() => {
    store.listeners.add(update);
    return () => store.listeners.delete(update);
  }, [store]);
  return store.value;
}
