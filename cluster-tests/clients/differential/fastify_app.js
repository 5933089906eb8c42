// A Fastify application that reports what it makes of a request, and has some ordinary views.
const { createHash } = require('node:crypto');
const { Readable } = require('node:stream');
const app = require('fastify')({ trustProxy: true, bodyLimit: 8_000_000 });

app.addContentTypeParser(/^(image|multipart|application\/(octet|x-www))/, { parseAs: 'buffer' }, (_request, body, done) => done(null, body));
app.get('/view/redirect', (request, reply) => reply.redirect(`${request.protocol}://${request.host}/login?next=%2F`));
app.get('/view/cookies', (_request, reply) => reply.header('set-cookie', ['a=1; HttpOnly', 'b=3; SameSite=Lax']).send('set'));
app.get('/view/stream', (_request, reply) => reply.send(Readable.from(Array.from({ length: 20 }, (_, number) => Buffer.alloc(30_000, number)))));
app.get('/view/error', () => {
  throw new Error('on purpose');
});
app.all('/*', (request, reply) => {
  const body = Buffer.isBuffer(request.body) ? request.body : (JSON.stringify(request.body) ?? '');
  const report = {
    method: request.method,
    target: request.url,
    headers: Object.entries(request.headers),
    body: createHash('sha256').update(body).digest('hex'),
    parsed: [request.protocol, request.ip, request.query],
  };
  reply.type('application/x-report').send(Buffer.from(JSON.stringify(report)));
});
app.listen({ host: '127.0.0.1', port: Number(process.env.PORT) });
