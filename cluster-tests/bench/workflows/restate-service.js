// Serves the workflow to Restate as the handler `bench/run`, over HTTP/2 on loopback.
//
// usage: node restate-service.js --port PORT
const { createServer } = require('node:http2');
const { createEndpointHandler, service } = require('@restatedev/restate-sdk');
const { runSteps } = require('./steps.js');

const bench = service({
  name: 'bench',
  handlers: { run: (context) => runSteps((name, action) => context.run(name, action)) },
});

createServer(createEndpointHandler({ services: [bench] })).listen(Number(process.argv.at(-1)), '127.0.0.1');
