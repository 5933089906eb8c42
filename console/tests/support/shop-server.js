// The web servers of the screenshots. `/charge` throws if CURRENCY names one that it has no rate for.

import { createServer } from 'node:http';
import { setTimeout as sleep } from 'node:timers/promises';

const { PORT, CURRENCY } = process.env;
const CURRENCIES = { EUR: { rate: 1 }, USD: { rate: 1.08 } };
let calls = 0;

createServer(async ({ method, url }, response) => {
  await sleep(20 * (1 + ((calls++ * 0.618) % 1)));
  try {
    response.write(url === '/charge' ? `charged ${25 * CURRENCIES[CURRENCY].rate}` : 'the shop');
  } catch (error) {
    console.error(error);
    response.statusCode = 500;
  }
  console.error(`"${method} ${url} HTTP/1.1" ${response.statusCode}`);
  response.end();
}).listen(PORT, '127.0.0.1');
