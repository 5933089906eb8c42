// Tests the transport for AWS's durable execution SDK against a server with scripted responses.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { afterEach, beforeEach, test } from "node:test";

import * as hearth from "../hearth.js";

const KEY = "0f".repeat(32);
const BASE = `/lambda/${KEY}/2025-12-01/durable-executions/arn%3Af%3A%24LATEST%2Fa%2F1`;
const REQUEST = { DurableExecutionArn: "arn:f:$LATEST/a/1", CheckpointToken: "t+1=" };
const STORED = [200, { CheckpointToken: "t2" }];
const drop = (response) => response.socket.destroy();
const truncate = (response) => response.writeHead(200, { "content-length": 100 }).write("{", () => drop(response));
const failure = (status, type, body, headers) => [status, body, { "x-amzn-errortype": type, ...headers }];

let server, client, replies, requests;

function script(...next) {
  [replies, requests] = [next, []];
}

function send(response, [status, body, headers]) {
  response.writeHead(status, headers).end(typeof body === "string" ? body : JSON.stringify(body));
}

beforeEach(async () => {
  server = createServer(async (request, response) => {
    requests.push({ method: request.method, path: request.url, port: request.socket.remotePort, body: await text(request) });
    const reply = replies.shift();
    if (typeof reply === "function") reply(response);
    else send(response, reply);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  process.env.AWS_ENDPOINT_URL_LAMBDA = `http://127.0.0.1:${server.address().port}/lambda/${KEY}`;
  client = hearth.durableOptions().durableExecutionClient;
});

afterEach(() => server.close().closeAllConnections());

test("the SDK keeps its own client for an endpoint that needs signatures", () => {
  for (const endpoint of ["", "https://lambda.example.com", "http://127.0.0.1:3000", "http://127.0.0.1:3000/lambda/short"]) {
    process.env.AWS_ENDPOINT_URL_LAMBDA = endpoint;
    assert.deepEqual(hearth.durableOptions(), {}, endpoint);
  }
  delete process.env.AWS_ENDPOINT_URL_LAMBDA;
  assert.deepEqual(hearth.durableOptions(), {});
});

test("checkpoints share a connection, and each has its own client token", async () => {
  script(STORED, STORED, STORED);
  const Updates = [{ Id: "1", Payload: '"é"' }];
  assert.deepEqual(await client.checkpoint({ ...REQUEST, Updates }), { CheckpointToken: "t2" });
  await client.checkpoint(REQUEST);
  await client.checkpoint({ ...REQUEST, ClientToken: "mine" });
  const [{ ClientToken, ...first }, second, third] = requests.map(({ body }) => JSON.parse(body));
  assert.deepEqual([requests[0].method, requests[0].path, first], ["POST", `${BASE}/checkpoint`, { CheckpointToken: "t+1=", Updates }]);
  assert.notEqual(ClientToken, second.ClientToken);
  assert.equal(third.ClientToken, "mine");
  assert.equal(new Set(requests.map(({ port }) => port)).size, 1);
});

test("the state has dates, and unchanged payloads", async () => {
  const Result = JSON.stringify({ StartTimestamp: 1, text: "€".repeat(100_000) });
  script([
    200,
    { Operations: [{ StartTimestamp: 1700000000.123, Name: null, StepDetails: { NextAttemptTimestamp: 2, Attempt: 1, Result } }] },
  ]);
  const { Operations } = await client.getExecutionState({ ...REQUEST, Marker: undefined, MaxItems: 1000 });
  const StepDetails = { NextAttemptTimestamp: new Date(2000), Attempt: 1, Result };
  assert.deepEqual(Operations, [{ StartTimestamp: new Date(1700000000123), Name: null, StepDetails }]);
  assert.deepEqual([requests[0].method, requests[0].path], ["GET", `${BASE}/state?CheckpointToken=t%2B1%3D&MaxItems=1000`]);
});

// aws/aws-durable-execution-sdk-js#918: a missing token tells the SDK that the invocation can store nothing more.
test("a response without a token reaches the SDK", async () => {
  script([200, {}]);
  assert.deepEqual(await client.checkpoint(REQUEST), {});
});

test("a temporary failure is retried with the same client token", async () => {
  for (const reply of [drop, truncate, [200, "<html>"], [502, "proxy"], failure(429, "TooManyRequestsException", {})]) {
    client = hearth.durableOptions().durableExecutionClient;
    script(reply, STORED);
    assert.deepEqual(await client.checkpoint(REQUEST), { CheckpointToken: "t2" });
    assert.equal(requests[1].body, requests[0].body);
  }
});

test("after five attempts, only the invocation fails", async () => {
  script(...Array(6).fill(failure(503, "ServiceException", { Message: "the store is down" })));
  const message = "the store is down (503 ServiceException)";
  await assert.rejects(client.checkpoint(REQUEST), { isDurableExecutionClientError: true, scope: "INVOCATION", message });
  assert.equal(requests.length, 5);
});

test("a Retry-After beyond the timeout fails the invocation at once", async () => {
  script(failure(429, "TooManyRequestsException", {}, { "retry-after": "3600" }));
  await assert.rejects(client.checkpoint(REQUEST), { scope: "INVOCATION", status: 429 });
  assert.equal(requests.length, 1);
});

test("the error for an unreachable node hides the endpoint's key", async () => {
  await once(server.close(), "close");
  await assert.rejects(client.checkpoint(REQUEST), (error) => error.scope === "INVOCATION" && !error.stack.includes(KEY));
});

test("a rejection is not retried, and has the scope that the SDK's own client gives it", async () => {
  const cases = [
    // aws/aws-durable-execution-sdk-js#917: a stale token failed the whole workflow.
    [400, "InvalidParameterValueException", { message: "Invalid checkpoint token: it was used before" }, "INVOCATION"],
    // aws/aws-durable-execution-sdk-python#342: an oversized result was retried in every invocation.
    [400, "InvalidParameterValueException", { message: "the payload is too large" }, "EXECUTION"],
    [413, "RequestEntityTooLargeException", { Message: "the body is too large" }, "EXECUTION"],
    [404, "ResourceNotFoundException", { Message: "the execution is not known" }, "EXECUTION"],
  ];
  for (const [status, type, body, scope] of cases) {
    script(failure(status, type, body), failure(status, type, body));
    const message = `${Object.values(body)[0]} (${status} ${type})`;
    await assert.rejects(client.checkpoint(REQUEST), { isDurableExecutionClientError: true, scope, message });
    await assert.rejects(client.getExecutionState(REQUEST), { scope: "INVOCATION", message });
    assert.equal(requests.length, 2);
  }
});

test("stale connections do not use up the attempts", async () => {
  const held = [];
  const hold = (response) => held.push(response) === 8 && held.forEach((waiting) => send(waiting, STORED));
  script(...Array(8).fill(hold));
  await Promise.all(Array.from({ length: 8 }, () => client.checkpoint(REQUEST)));
  const ports = requests.map(({ port }) => port);
  script(drop, STORED);
  assert.deepEqual(await client.checkpoint(REQUEST), { CheckpointToken: "t2" });
  assert.equal(new Set(requests.map(({ body }) => body)).size, 1);
  assert.deepEqual([ports.includes(requests[0].port), ports.includes(requests[1].port)], [true, false]);
});

test("a silent node fails the invocation after the timeout", async (context) => {
  context.mock.timers.enable({ apis: ["setTimeout"] });
  script(STORED, () => context.mock.timers.tick(60_000));
  await client.checkpoint(REQUEST);
  await assert.rejects(client.checkpoint(REQUEST), { scope: "INVOCATION", code: "timeout" });
  assert.equal(requests.length, 2);
});
