// With SCREENSHOTS=DIRECTORY, each view is checked and saved in all four looks. Otherwise the looks take turns.

import assert from 'node:assert/strict';
import axe from 'axe-core';
import { see } from './browser.js';

const { SCREENSHOTS } = process.env;
const LOOKS = [1280, 390].flatMap((width) => ['light', 'dark'].map((colorScheme) => ({ width, colorScheme })));

/** Returns a function that waits for a text on the page, and then checks the view's accessibility and width. */
export async function accessibilityCheck(page) {
  await page.evaluate(axe.source);
  let checks = 0;
  return async (name, text) => {
    await see(page.getByRole('main'), text);
    await page.mouse.move(0, 0);
    for (const { width, colorScheme } of SCREENSHOTS ? LOOKS : [LOOKS[checks % LOOKS.length]]) {
      const look = `${name.replaceAll('/', '-')}-${width}-${colorScheme}`;
      await page.setViewportSize({ width, height: 800 });
      await page.emulateMedia({ colorScheme });
      if (SCREENSHOTS) await page.screenshot({ path: `${SCREENSHOTS}/${look}.png`, fullPage: true, caret: 'initial' });
      const violations = await page.evaluate(async () => {
        const results = await window.axe.run({ preload: false, resultTypes: ['violations'] });
        return results.violations.map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`);
      });
      assert.deepEqual(violations, [], look);
      assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${look} is too wide`);
      checks++;
    }
  };
}
