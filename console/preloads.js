// Lists the modules of the first view in src/index.html. Without the list, a browser needs a round trip for each level of imports.
// With --check, it fails if the list differs.

import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { posix } from 'node:path';

const INDEX = 'src/index.html';
const STATIC_IMPORT = /^(?:import|export)\b[^;'"]*['"](\.[^'"]+)['"]/gm;
const LIST = /(?<=<!-- Written by preloads\.js -->\n)(?:.*"modulepreload".*\n)*/;

const modules = new Set(['main.js']);
for (const name of modules) {
  for (const [, path] of readFileSync(`src/${name}`, 'utf8').matchAll(STATIC_IMPORT)) {
    modules.add(posix.join(posix.dirname(name), path));
  }
}
modules.delete('main.js');

const links = [...modules].sort().map((name) => `    <link rel="modulepreload" href="${name}" />\n`);
const page = readFileSync(INDEX, 'utf8');
assert.match(page, LIST);
const wanted = page.replace(LIST, links.join(''));
if (process.argv.includes('--check')) assert.ok(page === wanted, `${INDEX} lists other modules: run node preloads.js`);
else writeFileSync(INDEX, wanted);
