// A server with scripted responses, which the library finds in the environment.

import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { after, beforeEach } from "node:test";

export const DROP = Symbol("drop");
export const SILENCE = Symbol("silence");
export const ok = (body) => [200, body];
export const failure = (status, reason, headers) => [status, { error: "the reason" }, { "x-hearth-error": reason, ...headers }];

export let requests;
let replies;

/** Sets the next responses. One that is a function receives the request. */
export function script(...next) {
  [replies, requests] = [next, []];
}

const server = createServer(async (incoming, response) => {
  const { method, url: path, headers, socket } = incoming;
  const request = { method, path, headers, socket, body: await text(incoming) };
  requests.push(request);
  const next = replies.shift();
  const reply = typeof next === "function" ? next(request) : next;
  if (reply === DROP) return socket.destroy();
  if (reply === SILENCE) return;
  const [status, body, replyHeaders] = reply;
  response.writeHead(status, replyHeaders).end(typeof body === "string" ? body : JSON.stringify(body));
});
await once(server.listen(0, "127.0.0.1"), "listening");
export const url = `http://127.0.0.1:${server.address().port}`;
after(() => server.close());

beforeEach(() => {
  for (const name of Object.keys(process.env)) if (name.startsWith("HEARTH_")) delete process.env[name];
  Object.assign(process.env, { HEARTH_URL: url, HEARTH_TOKEN: "t", HEARTH_SPACE: "team" });
  script();
});
