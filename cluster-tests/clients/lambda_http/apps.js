// The same small application in each framework for JavaScript. One instance serves all: the first segment of the path selects one.

const { Router } = require('@aws-lambda-powertools/event-handler/http');
const schemas = require('@aws-lambda-powertools/parser/schemas');
const serverlessExpress = require('@codegenie/serverless-express');
const express = require('express');
const serverlessHttp = require('serverless-http');

const BINARY = 'application/octet-stream';

const app = express();
app.get('/:framework/items/:name', (request, response) => {
  const body = { name: request.params.name, tags: [request.query.tag].flat(), cookie: request.headers.cookie };
  response.status(201).cookie('a', '1').cookie('b', '2').json(body);
});
app.post('/:framework/reverse', express.raw(), (request, response) => response.send(request.body.reverse()));

const router = new Router();
router.get('/powertools-typescript/items/:name', ({ req, params }) => {
  const body = { name: params.name, tags: new URL(req.url).searchParams.getAll('tag'), cookie: req.headers.get('cookie') };
  return Response.json(body, { status: 201, headers: [['set-cookie', 'a=1'], ['set-cookie', 'b=2']] });
});
router.post('/powertools-typescript/reverse', ({ event }) => Uint8Array.from(Buffer.from(event.body, 'base64')).reverse().buffer);

function schemaOf(event) {
  if (event.requestContext.elb) return event.headers ? schemas.AlbSchema : schemas.AlbMultiValueHeadersSchema;
  return event.routeKey ? schemas.APIGatewayProxyEventV2Schema : schemas.APIGatewayProxyEventSchema;
}

const apps = {
  'serverless-http': serverlessHttp(app, { binary: [BINARY] }),
  'serverless-express': serverlessExpress({ app, binarySettings: { contentTypes: [BINARY] } }),
  'powertools-typescript': (event, context) => {
    schemaOf(event).parse(event);
    return router.resolve(event, context);
  },
  echo: (event) => ({ statusCode: 200, body: JSON.stringify(event) }),
  malformed: () => ({ statusCode: 'none' }),
  fail: () => Promise.reject(new Error('failed')),
};

exports.handler = async (event, context) => apps[(event.rawPath ?? event.path).split('/')[1]](event, context);
