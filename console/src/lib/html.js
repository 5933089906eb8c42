import htm from '../vendor/htm.js';
import { h } from '../vendor/preact.js';

/** Builds elements from a template. Values become text or properties, and are never parsed as markup. */
export const html = htm.bind(h);
