// The function of the tests. It answers with its payload after DELAY_MS, or fails or crashes because of its DATABASE.

import { createServer } from 'node:http';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';

const { PORT, DATABASE, DELAY_MS = 0, ECHO, STDERR } = process.env;
let calls = 0;

if (DATABASE === 'db-missing') throw new Error('no such database');

createServer(async (request, response) => {
  const payload = await text(request);
  if (process.env.PROGRESS) {
    const { 'x-hearth-invocation': id, 'x-hearth-attempt': attempt } = request.headers;
    const url = `${process.env.HEARTH_URL}/v1/spaces/default/executions/${id}/progress?attempt=${attempt}`;
    const headers = { authorization: `Bearer ${process.env.HEARTH_TOKEN}` };
    await fetch(url, { method: 'PUT', headers, body: process.env.PROGRESS });
  }
  const isBroken = DATABASE === 'db-old';
  console.log(`received ${payload}`);
  if (isBroken) console.error(`cannot connect to ${DATABASE}: connection refused`);
  if (STDERR) console.error(`${STDERR}\n"${request.method} ${request.url} HTTP/1.1" ${isBroken ? 500 : 200} -`);
  // The durations vary for the charts, and are the same in each run.
  await sleep(DELAY_MS * (1 + ((calls++ * 0.618) % 1)));
  response.statusCode = isBroken ? 500 : 200;
  response.end(isBroken && !ECHO ? 'database unavailable' : payload);
}).listen(PORT, '127.0.0.1');
