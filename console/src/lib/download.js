/**
 * Saves text as a file on the user's device.
 * @param {string} name
 * @param {string | Blob} text
 */
export function downloadText(name, text) {
  const href = URL.createObjectURL(new Blob([text], { type: 'application/octet-stream' }));
  Object.assign(document.createElement('a'), { href, download: name }).click();
  URL.revokeObjectURL(href);
}
