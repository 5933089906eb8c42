// The function {{name}}. It answers the payload "Ada" with {"hello":"Ada"}.

import { createServer } from "node:http";

/** Returns the result of an invocation. The payload and the result are JSON values. */
export async function answer(payload) {
  return { hello: payload };
}

/** Creates the HTTP server, which calls `handle` for each invocation. */
export function server(handle = answer) {
  // Without this timeout, the server could close an idle connection just as the next invocation arrives.
  return createServer({ keepAliveTimeout: 0 }, async (request, response) => {
    const chunks = [];
    for await (const chunk of request) chunks.push(chunk);
    const [status, body] = await respond(Buffer.concat(chunks).toString(), handle);
    response.writeHead(status, { "content-type": "application/json" });
    response.end(body);
  });
}

/** Returns the status and the body of the response. Every status except 2xx means that the invocation failed. */
async function respond(body, handle) {
  let payload;
  try {
    payload = JSON.parse(body);
  } catch (error) {
    return [400, JSON.stringify({ error: `the payload is not JSON: ${error.message}` })];
  }
  try {
    return [200, JSON.stringify(await handle(payload)) ?? "null"];
  } catch (error) {
    // Standard error is the function's log.
    console.error(error);
    return [500, JSON.stringify({ error: String(error) })];
  }
}
