// Runs a program of this folder against etcd and three nodes of a given binary, without cargo.
//
// usage: node console/tests/with-cluster.js HEARTH PROGRAM

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { eventually } from './support/wait.js';

const [hearth, program] = process.argv.slice(2);
const dir = mkdtempSync(`${tmpdir()}/hearth-console-`);
const children = [];
process.env.PROGRAM = resolve(hearth);

function start(command, words, options, stdio = 'ignore') {
  const flags = Object.entries(options).map(([name, value]) => `--${name}=${value}`);
  const child = spawn(command, [...words, ...flags], { stdio });
  children.unshift({
    name: options.name,
    child,
    exited: once(child, 'exit'),
    again: () => start(command, words, options),
  });
  return children[0];
}

/** Stops and starts nodes as support/control.js requests. */
async function controlNodes() {
  const file = `${dir}/control`;
  for (;;) {
    await sleep(100, undefined, { ref: false });
    if (!existsSync(file)) continue;
    const [verb, name] = readFileSync(file, 'utf8').split(' ');
    const { child, exited, again } = children.find((started) => started.name === name);
    child.kill(verb === 'terminate' ? 'SIGTERM' : 'SIGKILL');
    await exited;
    if (verb === 'start') again();
    rmSync(file);
  }
}

async function freeAddresses(count) {
  const servers = Array.from({ length: count }, () => createServer().listen(0, '127.0.0.1'));
  await Promise.all(servers.map((server) => once(server, 'listening')));
  const addresses = servers.map((server) => `127.0.0.1:${server.address().port}`);
  servers.forEach((server) => server.close());
  return addresses;
}

try {
  for (const name of ['token', 'secret']) writeFileSync(`${dir}/${name}`, randomUUID(), { mode: 0o600 });
  const addresses = await freeAddresses(14);
  const [etcd, etcdPeer] = addresses.splice(0, 2).map((address) => `http://${address}`);
  start('etcd', [], {
    'data-dir': `${dir}/etcd`,
    'listen-client-urls': etcd,
    'advertise-client-urls': etcd,
    'listen-peer-urls': etcdPeer,
  });
  const [seed] = addresses;
  const nodes = ['n1', 'n2', 'n3'].map((name) => {
    const [peer, functions, events, config] = addresses.splice(0, 4);
    const { child } = start(hearth, ['node', '--allow-process'], {
      name,
      etcd,
      seed,
      auth: 'required',
      'data-dir': `${dir}/${name}`,
      'docker-host': `unix://${dir}/no-engine.sock`,
      'admin-token-file': `${dir}/token`,
      'cluster-secret-file': `${dir}/secret`,
      'peer-listen': peer,
      'functions-listen': functions,
      'events-listen': events,
      'config-listen': config,
    });
    return {
      name,
      pid: child.pid,
      functions: `http://${functions}`,
      events: `http://${events}`,
      config: `http://${config}`,
    };
  });
  for (const { config } of nodes) await eventually(async () => assert.ok((await fetch(`${config}/v1/ready`)).ok));
  const words = [fileURLToPath(new URL(program, import.meta.url)), JSON.stringify({ nodes, dir })];
  controlNodes();
  const [code] = await start('node', words, {}, 'inherit').exited;
  process.exitCode = code ?? 1;
} finally {
  for (const { child, exited } of children) {
    child.kill();
    await exited;
  }
  rmSync(dir, { recursive: true });
}
