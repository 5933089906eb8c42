/** A node hears from a healthy store every few seconds. */
const STALENESS_SECONDS_MAX = 15;

/** @param {Api['NodeActivity']} node */
export const hasLostStore = (node) => node.storeStalenessSeconds > STALENESS_SECONDS_MAX;
