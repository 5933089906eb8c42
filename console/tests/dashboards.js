// Loads the files of deploy/ into Prometheus, which scrapes three nodes under load, and runs every query of the dashboards.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { readFileSync, readdirSync, writeFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { dir, keepBusy, nodes, openShop } from './support/cluster.js';
import { eventually, step } from './support/wait.js';

const deploy = fileURLToPath(new URL('../../deploy', import.meta.url));
const read = (path) => readFileSync(`${deploy}/${path}`, 'utf8');

const config = read('prometheus/prometheus.yml')
  .replaceAll('15s', '2s')
  .replace('rules.yml', `${deploy}/prometheus/rules.yml`)
  .replace('/run/secrets/hearth-token', `${dir}/token`)
  .replace(/targets: .*/, `targets: ${JSON.stringify(nodes.map((node) => new URL(node.config).host))}`);
writeFileSync(`${dir}/prometheus.yml`, config);

await step('promtool accepts the configuration, the rules and their tests', () => {
  execFileSync('promtool', ['check', 'config', `${dir}/prometheus.yml`]);
  execFileSync('promtool', ['test', 'rules', `${deploy}/prometheus/rules.test.yml`]);
});

const server = spawn('prometheus', [
  `--config.file=${dir}/prometheus.yml`,
  `--storage.tsdb.path=${dir}/prometheus`,
  '--web.listen-address=127.0.0.1:0',
]);
process.on('exit', () => server.kill('SIGKILL'));
let log = '';
server.stderr.on('data', (text) => (log += text));
const address = await eventually(() => /Listening on.*address=(\S+)/.exec(log)?.[1] ?? assert.fail(log));
await openShop();
keepBusy();

async function ask(path, parameters) {
  const answer = await (await fetch(`http://${address}/api/v1/${path}?${new URLSearchParams(parameters)}`)).json();
  assert.equal(answer.status, 'success', answer.error);
  return answer.data;
}

await eventually(async () => assert.equal((await ask('query', { query: 'sum(up)' })).result[0].value[1], '3'));

console.log('| dashboard | panel | query | series | largest value |\n|---|---|---|---|---|');
for (const file of readdirSync(`${deploy}/grafana/dashboards`)) {
  const { templating, panels } = JSON.parse(read(`grafana/dashboards/${file}`));
  const variables = { __rate_interval: '1m' };
  const fill = (text) => text.replace(/\$(\w+)/g, (_, name) => variables[name] ?? assert.fail(`no variable ${name}`));
  for (const { name, query } of templating.list.filter(({ type }) => type === 'query')) {
    const [, series, label] = /^label_values\((.*), (\w+)\)$/.exec(fill(query));
    variables[name] = await eventually(
      async () => (await ask(`label/${label}/values`, { 'match[]': series })).join('|') || assert.fail(query),
    );
  }
  for (const { title, targets } of panels) {
    for (const { refId, expr } of targets) {
      await eventually(async () => {
        const values = (await ask('query', { query: fill(expr) })).result.map(({ value }) => Number(value[1]));
        assert.ok(values.length > 0 && values.every(Number.isFinite), `${fill(expr)} returns [${values}]`);
        console.log(
          `| ${file} | ${title} | ${refId} | ${values.length} | ${Number(Math.max(...values).toPrecision(3))} |`,
        );
      });
    }
  }
}

await step('every alert is evaluated, uses documented metrics, and links to a runbook that exists', () =>
  eventually(async () => {
    const headings = read('../docs/operate/troubleshooting.md').match(/(?<=^#+ ).*/gm);
    const anchors = headings.map((heading) => heading.toLowerCase().replaceAll(' ', '-'));
    const manual = read('../docs/reference/metrics.md');
    const rules = (await ask('rules')).groups.flatMap((group) => group.rules);
    for (const { name, health, query, annotations } of rules) {
      assert.equal(health, 'ok', name);
      assert.ok(anchors.includes(annotations.runbook_url.split('#')[1]), name);
      for (const metric of query.match(/(hearth|gateway)_\w+/g) ?? [])
        assert.ok(manual.includes(`| \`${metric}\``), metric);
    }
    assert.equal(rules.find(({ name }) => name === 'HearthFunctionFailing').alerts[0].labels.function, 'checkout');
    return `${rules.length} alerts`;
  }),
);

process.exit(0);
