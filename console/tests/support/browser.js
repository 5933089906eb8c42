// The system's Chromium, with the console opened by a host name.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { chromium } from 'playwright-core';
import { PASSWORD } from './cluster.js';
import { WAIT_MS_MAX } from './wait.js';

const HOST = 'hearth.test';

export const browser = await chromium.launch({
  executablePath: execFileSync('sh', ['-c', 'command -v chromium'], { encoding: 'utf8' }).trim(),
  args: [
    `--host-resolver-rules=MAP ${HOST} 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1`,
    '--no-proxy-server',
    '--disable-gpu',
  ],
});
const problems = [];

process.once('uncaughtException', async (error) => {
  console.error(error, problems);
  for (const page of browser.contexts().flatMap((context) => context.pages())) {
    console.error(`${page.url()} shows:\n${await page.innerText('body')}`);
  }
  process.exit(1);
});

/** Opens the console of a listener. Exceptions, violations of the policy and requests to other hosts fail the test. */
export async function openConsole(listener) {
  const page = await browser.newPage({ viewport: { width: 1280, height: 800 }, timezoneId: 'UTC' });
  page.setDefaultTimeout(WAIT_MS_MAX);
  page.on('pageerror', (error) => {
    console.error(error);
    problems.push(error.message);
  });
  page.on('console', (message) => /Content Security|Trusted/.test(message.text()) && problems.push(message.text()));
  page.on('request', (request) => new URL(request.url()).hostname !== HOST && problems.push(request.url()));
  page.on('requestfailed', (request) => console.error(request.url(), request.failure().errorText));
  await page.goto(`http://${HOST}:${new URL(listener).port}/console`);
  await page.getByRole('heading', { name: 'Sign in' }).waitFor();
  return page;
}

/** Signs in by keyboard alone. */
export async function signIn(page, email) {
  for (const text of [email, PASSWORD]) {
    await page.keyboard.press('Tab');
    await page.keyboard.insertText(text);
  }
  await page.keyboard.press('Enter');
  await see(page, 'Traffic');
}

export const see = (within, text) => within.getByText(text).filter({ visible: true }).first().waitFor();
export const visit = (page, path) =>
  page.evaluate((hash) => {
    location.assign(hash);
    return new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve)));
  }, `#/${path}`);
export const button = (within, name) => within.getByRole('button', { name, exact: true }).first();
export const link = (within, name) => within.getByRole('link', { name, exact: true }).first();

/** Opens a dialog, fills in its fields by label, and submits it. */
export async function submitDialog(page, opener, fields = {}) {
  await button(page, opener).click();
  const dialog = page.getByRole('dialog');
  await dialog.getByText('Loading…').waitFor({ state: 'detached' });
  for (const [label, text] of Object.entries(fields)) await dialog.getByLabel(label).first().fill(text);
  await dialog.getByRole('button').first().click();
  await dialog.waitFor({ state: 'hidden' });
}

export async function finish() {
  await browser.close();
  assert.deepEqual(problems, []);
  process.exit(0);
}
