import { useLayoutEffect, useRef } from '../vendor/hooks.js';

const END_DISTANCE_PX_MAX = 40;

/** Returns a ref for an element that stays scrolled to its end, unless the user has scrolled up. */
export function useScrollToEnd() {
  const box = useRef(/** @type {HTMLElement | null} */ (null));
  const { scrollHeight = 0, scrollTop = 0, clientHeight = 0 } = box.current ?? {};
  const wasAtEnd = scrollHeight - scrollTop - clientHeight < END_DISTANCE_PX_MAX;
  useLayoutEffect(() => {
    if (wasAtEnd) box.current?.scrollTo(0, box.current.scrollHeight);
  });
  return box;
}
