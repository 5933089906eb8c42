import { useLayoutEffect, useState } from '../vendor/hooks.js';

/**
 * The page that the address names. It is in the fragment, so that moving between pages loads nothing.
 * @param {string} defaultSpace
 * @returns {Route}
 */
export function useRoute(defaultSpace) {
  const [hash, setHash] = useState(location.hash);
  useLayoutEffect(() => {
    const update = () => setHash(location.hash);
    addEventListener('hashchange', update);
    return () => removeEventListener('hashchange', update);
  }, []);
  const [path, search] = hash.slice(2).split('?');
  const [page, id = '', tab = ''] = path.split('/').map(decode);
  const { space, ...query } = Object.fromEntries(new URLSearchParams(search));
  return { page: page || 'overview', id, tab, space: space || defaultSpace, query };
}

/** @param {string} segment */
function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}
