// Runs the workflow with AWS's durable execution SDK, as one process that polls Lambda's Runtime API for each of its slots.
// Like the workflow templates, it stores its checkpoints through the direct transport of Hearth's library.
const assert = require('node:assert');
const http = require('node:http');
const { text } = require('node:stream/consumers');
const { withDurableExecution } = require('@aws/durable-execution-sdk-js');
const { durableOptions } = require('../../../sdk/typescript/hearth.js');
const { runSteps } = require('./steps.js');

const INVOCATIONS = `http://${process.env.AWS_LAMBDA_RUNTIME_API}/2018-06-01/runtime/invocation`;
const agent = new http.Agent({ keepAlive: true });

const options = durableOptions();
assert(options.durableExecutionClient, 'the library did not recognise the endpoint, so the benchmark would measure another client');
const handler = withDurableExecution((_input, context) => runSteps((name, action) => context.step(name, action)), options);

function request(method, path, body) {
  return new Promise((resolve, reject) => {
    http.request(`${INVOCATIONS}/${path}`, { method, agent }, resolve).on('error', reject).end(body);
  });
}

// An error ends the process, and the node reports that.
async function poll() {
  for (;;) {
    const next = await request('GET', 'next');
    const event = JSON.parse(await text(next));
    const id = next.headers['lambda-runtime-aws-request-id'];
    const deadline = Number(next.headers['lambda-runtime-deadline-ms']);
    const output = await handler(event, { awsRequestId: id, getRemainingTimeInMillis: () => deadline - Date.now() });
    await text(await request('POST', `${id}/response`, JSON.stringify(output)));
  }
}

const slots = Number(process.env.AWS_LAMBDA_MAX_CONCURRENCY ?? 1);
for (let slot = 0; slot < slots; slot++) poll();
