// The application of compare.py, for Express.
const { createHash } = require('node:crypto');
const { setTimeout: sleep } = require('node:timers/promises');
const express = require('express');

const app = express();
app.all('/pid', (request, response) => response.send(String(process.pid)));
app.all('/digest', async (request, response) => {
  const hash = createHash('sha256');
  for await (const piece of request) hash.update(piece);
  response.send(`${request.method} ${hash.digest('hex')}`);
});
app.post('/json', express.json(), (request, response) => response.send(String(Object.keys(request.body).length)));
app.get('/query', (request, response) => response.send(request.query.q));
app.get('/header', (request, response) => response.send(request.get(request.query.name) ?? ''));
app.all('/status', (request, response) => response.status(Number(request.query.code)).location('/pid').end());
app.all('/raise', () => {
  throw new Error('on purpose');
});
app.get('/file', (request, response) => response.sendFile(process.env.FILE, { dotfiles: 'allow' }));
app.get('/slow', async (request, response) => response.send(await sleep(300, 'late')));
app.get('/stream', async (request, response) => {
  for (let sent = 0; sent < Number(request.query.count) && !response.destroyed; sent++) {
    response.write('piece\n');
    await sleep(20);
  }
  if (request.query.cut) throw new Error('on purpose');
  response.end();
});
app.listen(process.env.PORT, '127.0.0.1').keepAliveTimeout = 1000;
