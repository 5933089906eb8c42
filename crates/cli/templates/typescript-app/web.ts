// The site, which accepts expenses and the decisions about them.

import { createServer, type IncomingMessage } from "node:http";
import { json } from "node:stream/consumers";

import * as hearth from "./hearth.ts";

export interface Expense {
  id: string;
  cents: number;
}

export async function submit(expense: Expense) {
  // With the expense's ID as the key, a repeated request creates no second job or workflow.
  await hearth.enqueue("receipt", expense, { key: expense.id });
  return { workflow: await hearth.enqueue("approval", expense, { key: expense.id }) };
}

export async function decide(id: string, approved: boolean) {
  await hearth.completeCallback("approval", id, "decision", approved ? "approved" : "rejected");
}

/** Returns the status and the body of the response. */
async function route(request: IncomingMessage): Promise<[number, unknown?]> {
  const target = `${request.method} ${request.url}`;
  if (target === "GET /") return [200, { app: "{{name}}" }];
  const decision = target.match(/^POST \/expenses\/([\w-]{1,64})\/decision$/);
  if (!decision && target !== "POST /expenses") return [404, { error: "not_found" }];
  const { id, cents, approved } = Object(await json(request).catch(() => null));
  if (decision && typeof approved === "boolean") {
    await decide(decision[1], approved);
    return [204];
  }
  if (!decision && typeof id === "string" && /^[\w-]{1,64}$/.test(id) && Number.isInteger(cents)) return [202, await submit({ id, cents })];
  return [422, { error: "invalid_request" }];
}

function reportError(error: unknown): [number, unknown] {
  console.error(error);
  if (!(error instanceof hearth.HearthError)) return [500, { error: "internal" }];
  return [[404, 409, 422].find((status) => status === error.status) ?? 503, { error: error.code }];
}

if (import.meta.main) {
  createServer({ keepAliveTimeout: 0 }, async (request, response) => {
    const [status, body] = await hearth.trace(request.headers, () => route(request)).catch(reportError);
    response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(body));
  }).listen(Number(process.env.PORT), process.env.HOST);
}
