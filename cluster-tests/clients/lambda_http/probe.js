// Handlers for AWS's runtime that show what a function URL sends, and answer in each possible way.

const { existsSync } = require('node:fs');
const { setTimeout } = require('node:timers/promises');

exports.echo = async (event, context) => {
  const query = event.queryStringParameters ?? {};
  if (query.fail) throw new Error('private detail');
  if (query.size) return 'x'.repeat(Number(query.size));
  if (query.answer) return JSON.parse(event.body);
  return { event, version: context.functionVersion, arn: context.invokedFunctionArn };
};

exports.stream = awslambda.streamifyResponse(async (event, stream) => {
  const query = event.queryStringParameters ?? {};
  if (query.fail === 'early') throw new Error('private detail');
  if (query.status) {
    const head = { statusCode: Number(query.status), cookies: ['a=1', 'b=2'] };
    stream = awslambda.HttpResponseStream.from(stream, head);
  } else {
    stream.setContentType('text/event-stream');
  }
  stream.write('first\n');
  // The client creates this file when it has the first line.
  while (query.gate && !existsSync(query.gate)) await setTimeout(10);
  if (query.fail === 'late') throw new Error('private detail');
  stream.end('last\n');
});
