// A function that prints `rows` lines with a `word` in one write, and then fails if its payload says so.

import { createServer } from 'node:http';
import { json } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';

createServer(async (request, response) => {
  const { rows = 0, word, fails } = await json(request);
  if (rows > 0) {
    process.stderr.write(Array.from({ length: rows }, (_, row) => `imported row ${row} ${word}\n`).join(''));
    // The node must read the lines while the call still runs.
    await sleep(200);
  }
  response.statusCode = fails ? 500 : 200;
  response.end('{}');
}).listen(process.env.PORT, '127.0.0.1');
