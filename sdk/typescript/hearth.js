// Hearth's library for Node.js 26 and later: calls functions, queues jobs, emits events and serves handlers.
//
// This file is the whole library. To update it, run `hearth sdk typescript > hearth.ts` or `hearth sdk node > hearth.js`.

import { AsyncLocalStorage } from "node:async_hooks";
import { createHash, randomUUID } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import * as http from "node:http";
import * as https from "node:https";
import { unescape } from "node:querystring";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import { unzipSync } from "node:zlib";

const ATTEMPTS = 5;
const BATCH_LEN_MAX = 1000;
const DECOMPRESSED_BYTES_MAX = 64 << 20;
// Default timeouts: for requests that only store something, and for those that wait for a function.
const SHORT_MS = 60_000;
const LONG_MS = 900_000;
// Node.js fires longer timers immediately.
const TIMER_MS_MAX = 2 ** 31 - 1;
const FINAL_STATUSES = ["succeeded", "failed", "cancelled", "expired"];
// The AWS_ENDPOINT_URL_LAMBDA that a node gives a workflow. The key in its path replaces a signature.
const INSTANCE_ENDPOINT = /^http:\/\/[^/]+\/lambda\/[0-9a-f]{64}$/;

/** A call failed. Unless `mayHaveRun` is set, nothing ran or was stored, so it is safe to repeat the call. */
export class HearthError extends Error {
  name = "HearthError";
  code;
  status;
  mayHaveRun;
  retryAfterMs;

  constructor(message, code = "", details = {}) {
    super(message);
    this.code = code;
    this.status = details.status;
    this.mayHaveRun = details.mayHaveRun ?? false;
    this.retryAfterMs = details.retryAfterMs ?? 0;
  }
}

/** A batch was not fully accepted. `accepted` maps the indexes of jobs to execution IDs, and `rejected` to errors. */
export class BatchError extends HearthError {
  name = "BatchError";
  accepted;
  rejected;

  constructor(accepted, rejected) {
    const [index, first] = [...rejected][0];
    const message = `${accepted.size} of ${accepted.size + rejected.size} jobs were accepted; job ${index}: ${first.message}`;
    const mayHaveRun = accepted.size > 0 || [...rejected.values()].some((error) => error.mayHaveRun);
    super(message, first.code, { status: first.status, mayHaveRun, retryAfterMs: first.retryAfterMs });
    this.accepted = accepted;
    this.rejected = rejected;
  }
}

// A program can contain several copies of this module, so `instanceof` would not recognise the errors of handlers.
const PERMANENT = Symbol.for("hearth.permanent");
const DELAY_MS = Symbol.for("hearth.delayMs");

/** Throw this in a handler to fail without further attempts. */
export class PermanentError extends Error {
  name = "PermanentError";
  [PERMANENT] = true;
}

/** Throw this in a handler to fail this attempt, and delay the next one by at least `delayMs`. */
export class RetryAfter extends Error {
  name = "RetryAfter";
  [DELAY_MS];

  constructor(delayMs, message = "the handler asked for a delay") {
    super(message);
    this[DELAY_MS] = delayMs;
  }

  get delayMs() {
    return this[DELAY_MS];
  }
}

/** Calls a node. Without `url`, it finds the node, the token and the space in the environment. */
export class Client {
  #options;

  constructor(options = {}) {
    this.#options = options;
  }

  /** Runs a function and returns its result. */
  async invoke(name, payload = null, { timeoutMs = LONG_MS } = {}) {
    if (activeFake) return activeFake.record({ method: "invoke", name, payload });
    const body = JSON.stringify({ function_name: name, payload });
    return decode(await this.#request("/invoke", body, after(timeoutMs), { isInvocation: true }), "result");
  }

  /** Queues a job or starts a workflow, and returns its ID. */
  async enqueue(name, payload = null, { timeoutMs = SHORT_MS, ...options } = {}) {
    const job = { payload, ...options };
    const body = JSON.stringify({ function_name: name, async: true, ...toItem(job) });
    if (activeFake) return activeFake.enqueue(name, job);
    const outcome = toExecutionId(await this.#request("/invoke", body, after(timeoutMs), { isIdempotent: job.key != null }));
    if (outcome instanceof HearthError) throw outcome;
    return outcome;
  }

  /** Queues jobs and returns their IDs in order. Throws `BatchError` unless all were accepted. The timeout is per 1,000 jobs. */
  async enqueueMany(name, jobs, { timeoutMs = SHORT_MS } = {}) {
    const all = [...jobs];
    // Encode everything first, so that an invalid job cannot interrupt a partly sent batch.
    const chunks = [];
    for (let start = 0; start < all.length; start += BATCH_LEN_MAX) {
      const items = all.slice(start, start + BATCH_LEN_MAX).map(toItem);
      chunks.push({ start, items, body: JSON.stringify({ function_name: name, items }) });
    }
    if (activeFake) return all.map((job) => activeFake.enqueue(name, job));
    const accepted = new Map();
    const rejected = new Map();
    for (const { start, items, body } of chunks) {
      let outcomes;
      try {
        // Later jobs must not overtake a rejected job of their group.
        if (rejected.size > 0) throw new HearthError("not sent, because an earlier job was rejected", "not_sent");
        const isIdempotent = items.every((item) => item.idempotency_key !== undefined);
        outcomes = (await this.#request("/invoke/batch", body, after(timeoutMs), { isIdempotent })).results.map(toExecutionId);
      } catch (error) {
        if (!(error instanceof HearthError)) throw error;
        outcomes = items.map(() => error);
      }
      for (const [index, outcome] of outcomes.entries()) {
        if (outcome instanceof HearthError) rejected.set(start + index, outcome);
        else accepted.set(start + index, outcome);
      }
    }
    if (rejected.size > 0) throw new BatchError(accepted, rejected);
    return [...accepted.values()];
  }

  /** Sends an event to its subscribers. */
  async emit(type, data = null, { timeoutMs = SHORT_MS, ...options } = {}) {
    if (!/^[\w.:/-]+$/.test(type) || type === "http" || type === "invoke") {
      throw new TypeError(`the event type is ${inspect(type)}, expected letters, digits and .-_:/, and not http or invoke`);
    }
    const headers = { event: type };
    // The node removes the quotes, which protect spaces and quotes at the ends of the key.
    if (options.key != null) headers["idempotency-key"] = `"${checkKey(options.key)}"`;
    if (options.group != null) headers["ce-partitionkey"] = encodeURIComponent(options.group);
    if (activeFake) return void activeFake.record({ method: "emit", name: type, payload: data, ...options });
    await this.#request("/", JSON.stringify(data), after(timeoutMs), { headers, isIdempotent: options.key != null });
  }

  /** Waits for a job or workflow and returns its result. Throws `HearthError` if it did not succeed. */
  async result(execution, { timeoutMs = LONG_MS } = {}) {
    if (activeFake) return activeFake.result(execution);
    const path = `${this.#executions()}/${encodeURIComponent(execution)}`;
    const failure = (what, code) => new HearthError(`execution ${execution} ${what}`, code, { mayHaveRun: true });
    for await (const deadline of polls(timeoutMs)) {
      const { status, error, result } = await this.#request(path, undefined, deadline, { isIdempotent: true });
      if (!FINAL_STATUSES.includes(status)) continue;
      if (status !== "succeeded")
        throw failure(`has status ${status}: ${error?.message ?? "no reason was recorded"}`, error?.code ?? status);
      if (!result || result.truncated) throw failure("succeeded, but its full result is not stored", "result_incomplete");
      return decode(result, "value");
    }
    throw failure(`has not finished after ${timeoutMs} ms`, "timeout");
  }

  /** Completes the callback `name` of the workflow that was started with `key`. A result that is not a string becomes JSON text. */
  async completeCallback(workflow, key, name, result = null, options = {}) {
    if (activeFake) return void activeFake.record({ method: "completeCallback", name: workflow, payload: result, key, callback: name });
    const body = result === null ? "" : typeof result === "string" ? result : JSON.stringify(result);
    const { path, deadline } = await this.#findCallback(workflow, key, name, options);
    await this.#request(`${path}/succeed`, body, deadline, { isIdempotent: true });
  }

  /** Like `completeCallback`, but the workflow receives an error. */
  async failCallback(workflow, key, name, message, options = {}) {
    if (activeFake) return void activeFake.record({ method: "failCallback", name: workflow, payload: message, key, callback: name });
    const { path, deadline } = await this.#findCallback(workflow, key, name, options);
    await this.#request(`${path}/fail`, JSON.stringify({ ErrorMessage: message }), deadline, { isIdempotent: true });
  }

  /** Returns the path of a callback. Waits if the workflow has not created it yet. */
  async #findCallback(workflow, key, name, { timeoutMs = SHORT_MS }) {
    const base = this.#executions();
    const query = `${base}?function=${encodeURIComponent(workflow.replace(/:.*/, ""))}&name=${workflowName(key)}&`;
    const subject = `workflow ${workflow} with key ${inspect(key)}`;
    for await (const deadline of polls(timeoutMs)) {
      const [execution] = await this.#list(query, "executions", deadline);
      if (!execution) throw new HearthError(`there is no ${subject}`, "not_found", { status: 404 });
      const operations = await this.#list(`${base}/${execution.id}/operations?`, "operations", deadline).catch((error) => {
        // A workflow that waits for its group has no operations yet.
        if (error.code === "not_found") return [];
        throw error;
      });
      // The SDKs' waitForCallback gives the name to the callback's parent.
      const parents = operations.filter((item) => item.subType === "WaitForCallback" && item.name === name).map((item) => item.id);
      const named = operations.filter(
        (item) => item.callbackId && !item.discarded && (item.name === name || parents.includes(item.parentId)),
      );
      const pending = named.filter((item) => item.status === "STARTED");
      if (pending.length > 1) {
        throw new HearthError(`${subject} is waiting for ${pending.length} callbacks named ${inspect(name)}`, "conflict", { status: 409 });
      }
      if (named.length > 0) return { path: `${base}/callbacks/${(pending[0] ?? named.at(-1)).callbackId}`, deadline };
      if (FINAL_STATUSES.includes(execution.status)) {
        throw new HearthError(`${subject} has finished without a callback named ${inspect(name)}`, "not_found", { status: 404 });
      }
    }
    throw new HearthError(`${subject} has not created a callback named ${inspect(name)} in time`, "timeout");
  }

  async #list(path, name, deadline) {
    const items = [];
    for (let cursor = ""; ;) {
      const page = await this.#request(`${path}limit=1000${cursor}`, undefined, deadline, { isIdempotent: true });
      items.push(...page[name]);
      if (page.next == null) return items;
      cursor = `&after=${page.next}`;
    }
  }

  #settings() {
    const { url, eventsUrl, token, space } = this.#options;
    if (url) return { url, eventsUrl, token, space: space || "default" };
    const { HEARTH_URL, HEARTH_TOKEN, HEARTH_SPACE, HEARTH_FUNCTIONS_API, HEARTH_EVENTS_API, HEARTH_TOKEN_FILE } = process.env;
    if (HEARTH_URL) return { url: HEARTH_URL, eventsUrl: HEARTH_URL, token: token || HEARTH_TOKEN, space: space || HEARTH_SPACE };
    return {
      url: HEARTH_FUNCTIONS_API,
      eventsUrl: eventsUrl || HEARTH_EVENTS_API,
      token: token || HEARTH_TOKEN || (HEARTH_TOKEN_FILE && readFileSync(HEARTH_TOKEN_FILE, "utf8").trim()),
      space: space || HEARTH_SPACE || "default",
    };
  }

  #executions() {
    const { space } = this.#settings();
    if (!space) throw new HearthError("HEARTH_SPACE is not set: upgrade the node, or add it to the function's env", "not_configured");
    return `/v1/spaces/${encodeURIComponent(space)}/executions`;
  }

  /** Sends a POST, or a GET if there is no body, and retries it while that is safe. */
  async #request(path, body, deadline, options) {
    const { url: functionsUrl, eventsUrl, token, space } = this.#settings();
    const [url, variable] = path === "/" ? [eventsUrl, "HEARTH_EVENTS_API"] : [functionsUrl, "HEARTH_FUNCTIONS_API"];
    if (!url) throw new HearthError(`no node is configured: outside a function, set ${variable}; in tests, use fake()`, "not_configured");
    const headers = { "content-type": "application/json", ...traceHeaders.getStore(), ...options.headers };
    if (token) headers["authorization"] = `Bearer ${token}`;
    if (space && !path.startsWith("/v1/")) headers["space"] = space;
    let mayHaveRun = false;
    for (let attempt = 1; ; attempt++) {
      try {
        return parseReply(await send(new URL(url.replace(/\/+$/, "") + path), headers, body, deadline), options);
      } catch (error) {
        if (!(error instanceof HearthError)) throw error;
        const isSafe = options.isIdempotent || !error.mayHaveRun;
        // A later rejection does not undo an earlier attempt.
        mayHaveRun = error.mayHaveRun = body !== undefined && (mayHaveRun || error.mayHaveRun);
        const pause = Math.max(error.retryAfterMs, 100 * 2 ** attempt) * (1 + Math.random() / 4);
        const isTemporary = [undefined, 429, 503, ...(options.isIdempotent ? [502, 504] : [])].includes(error.status);
        if (!isSafe || !isTemporary || attempt === ATTEMPTS || after(pause) >= deadline) throw error;
        await sleep(pause);
      }
    }
  }
}

const client = new Client();
export const invoke = client.invoke.bind(client);
export const enqueue = client.enqueue.bind(client);
export const enqueueMany = client.enqueueMany.bind(client);
export const emit = client.emit.bind(client);
export const result = client.result.bind(client);
export const completeCallback = client.completeCallback.bind(client);
export const failCallback = client.failCallback.bind(client);

const traceHeaders = new AsyncLocalStorage();

/** Makes the calls in `action` continue the trace of a request with these headers. `serve` does this for its handlers. */
export function trace(headers, action) {
  const found = {};
  for (const name of ["traceparent", "tracestate"]) {
    const value = headers instanceof Headers ? headers.get(name) : headers[name];
    if (typeof value === "string" && /^[ -~]+$/.test(value)) found[name] = value;
  }
  return traceHeaders.run(found, action);
}

/** Sends one request. It opens a new connection, because a failure on a reused one would not show whether the request arrived. */
async function send(url, headers, body, deadline) {
  const timeoutMs = Math.ceil(deadline - performance.now());
  if (!(timeoutMs > 0)) throw new HearthError("the timeout expired before the request was sent", "timeout");
  const signal = AbortSignal.timeout(Math.min(timeoutMs, TIMER_MS_MAX));
  const isTls = url.protocol === "https:";
  const request = (isTls ? https : http).request(url, { method: body === undefined ? "GET" : "POST", headers, agent: false, signal });
  let isConnected = false;
  request.on("socket", (socket) => socket.once(isTls ? "secureConnect" : "connect", () => (isConnected = true)));
  try {
    const response = await new Promise((resolve, reject) => request.on("response", resolve).on("error", reject).end(body));
    return { status: response.statusCode, headers: response.headers, text: (await buffer(response)).toString() };
  } catch (error) {
    if (!isConnected) throw new HearthError(`cannot connect to ${url.host}: ${error}`, "unreachable");
    throw new HearthError(`no response from ${url.host}: ${error}`, signal.aborted ? "timeout" : "interrupted", { mayHaveRun: true });
  }
}

function parseReply({ status, headers, text }, options) {
  if (headers["x-hearth-warning"]) console.warn(`hearth: ${headers["x-hearth-warning"]}`);
  const reply = parseJson(text);
  // Only events and callbacks are confirmed without a body.
  if (status < 300 && (text ? reply && typeof reply === "object" : status === 204 || options.headers?.["event"])) return reply;
  const reason = String(headers["x-hearth-error"] ?? "");
  const code = reason.split(";")[0] || "unexpected_response";
  // A 503 can follow a write whose outcome is unknown, and a proxy can send one after it has forwarded the request.
  const isRefused =
    (status >= 400 && status < 500) ||
    reason === "overloaded;queue" ||
    (options.isInvocation && reason && status === 503) ||
    ["start_failed", "image_not_found", "unreachable"].includes(code);
  const details = { status, mayHaveRun: !isRefused, retryAfterMs: 1000 * Number(headers["retry-after"]) || 0 };
  throw new HearthError(`${code} (${status}): ${reply?.error ?? text.trim().slice(0, 500)}`, code, details);
}

function parseJson(text) {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}

function decode(reply, name) {
  return reply.encoding === "base64" ? Buffer.from(reply[name], "base64") : (reply[name] ?? null);
}

function checkKey(key) {
  if (typeof key === "string" && /^[ -~]{1,255}$/.test(key)) return key;
  throw new TypeError(`the key is ${inspect(key)}, expected a string of 1 to 255 printable ASCII characters`);
}

function toItem(job) {
  if (!Object.hasOwn(job, "payload")) throw new TypeError(`a job is ${inspect(job)}, expected an object with a payload`);
  const { payload, key, group, delayMs } = job;
  // JSON has no NaN, so the job would run at once.
  if (delayMs != null && !Number.isFinite(delayMs)) throw new TypeError(`delayMs is ${inspect(delayMs)}, expected a number`);
  return {
    payload,
    idempotency_key: key == null ? undefined : checkKey(key),
    group: group ?? undefined,
    delay_seconds: delayMs == null ? undefined : delayMs / 1000,
  };
}

function toExecutionId({ execution, status, error }) {
  if (error) {
    const details = { status: error.status, mayHaveRun: error.status >= 500, retryAfterMs: 1000 * (error.retry_after_seconds ?? 0) };
    return new HearthError(`${error.code} (${error.status}): ${error.message}`, error.code, details);
  }
  if (status !== "cancelled") return execution;
  return new HearthError(`the key belongs to execution ${execution}, which was cancelled; use a new key`, "cancelled");
}

/** Derives a workflow's name from its idempotency key, as the node does. */
function workflowName(key) {
  if (/^[\w-]{1,64}$/.test(checkKey(key))) return key;
  const length = Buffer.alloc(8);
  length.writeBigUInt64BE(BigInt(key.length));
  return `key-${createHash("sha256").update(length).update(key).digest("hex").slice(0, 32)}`;
}

function after(ms) {
  return performance.now() + ms;
}

/** Yields the deadline for each poll's requests, with pauses of up to a second. The last poll gets a second too. */
async function* polls(timeoutMs) {
  const deadline = after(timeoutMs);
  for (let pause = 50; ; pause = Math.min(pause * 1.5, 1000)) {
    yield Math.max(deadline, after(1000));
    const remaining = deadline - performance.now();
    if (!(remaining > 0)) return;
    await sleep(Math.min(pause, remaining));
  }
}

/**
 * Returns the options for `withDurableExecution` that make AWS's SDK store its checkpoints with plain HTTP requests, which take less
 * CPU time than its Lambda client. Outside a Hearth workflow, such as on AWS, the options are empty and the SDK keeps its own client.
 */
export function durableOptions() {
  const endpoint = process.env["AWS_ENDPOINT_URL_LAMBDA"] ?? "";
  return INSTANCE_ENDPOINT.test(endpoint) ? { durableExecutionClient: new DurableClient(new URL(endpoint)) } : {};
}

/** The SDK recognises its `DurableExecutionClientError` by these fields. `scope` says what fails: this invocation, or the workflow. */
class DurableClientError extends HearthError {
  name = "DurableExecutionClientError";
  isDurableExecutionClientError = true;
  scope = "INVOCATION";

  get isTemporary() {
    return this.status === undefined || this.status === 429 || this.status < 400 || this.status >= 500;
  }
}

/** Implements the SDK's `DurableExecutionClient`. */
class DurableClient {
  #endpoint;
  #agent = new http.Agent({ keepAlive: true });

  constructor(endpoint) {
    this.#endpoint = endpoint;
  }

  async checkpoint({ DurableExecutionArn, ...fields }) {
    // The node applies a checkpoint once, however often it arrives with the same client token.
    fields.ClientToken ??= randomUUID();
    try {
      return await this.#request(DurableExecutionArn, "checkpoint", JSON.stringify(fields));
    } catch (error) {
      // A stale token means that another invocation has taken over. Any other rejection would recur in each replay.
      if (error instanceof DurableClientError && !error.isTemporary && !error.message.startsWith("Invalid checkpoint token")) {
        error.scope = "EXECUTION";
      }
      throw error;
    }
  }

  /** As with the SDK's own client, a failed read never fails the workflow. */
  async getExecutionState({ DurableExecutionArn, ...fields }) {
    const query = Object.entries(fields).flatMap(([name, value]) => (value == null ? [] : `${name}=${encodeURIComponent(`${value}`)}`));
    return this.#request(DurableExecutionArn, `state?${query.join("&")}`, undefined);
  }

  /** Sends a POST, or a GET if there is no body. Both are idempotent, so every temporary failure is retried. */
  async #request(arn, operation, body) {
    const path = `${this.#endpoint.pathname}/2025-12-01/durable-executions/${encodeURIComponent(arn ?? "")}/${operation}`;
    const deadline = after(SHORT_MS);
    for (let attempt = 1; ; attempt++) {
      try {
        return parseDurableReply(await this.#send(path, body, deadline));
      } catch (error) {
        if (!(error instanceof DurableClientError) || !error.isTemporary || error.code === "timeout") throw error;
        const pause = Math.max(error.retryAfterMs, 25 * 2 ** attempt) * (1 + Math.random() / 4);
        if (attempt === ATTEMPTS || after(pause) >= deadline) throw error;
        await sleep(pause);
      }
    }
  }

  #send(path, body, deadline) {
    const { host, hostname, port } = this.#endpoint;
    const method = body === undefined ? "GET" : "POST";
    const headers = { "content-type": "application/json" };
    // Events and a plain timer take much less CPU time than stream consumers and an AbortSignal.
    return new Promise((resolve, reject) => {
      const request = http.request({ hostname: hostname.replace(/[[\]]/g, ""), port, path, method, headers, agent: this.#agent });
      let isSettled = false;
      const fail = (cause, code = "interrupted") => {
        if (isSettled) return;
        isSettled = true;
        clearTimeout(timer);
        request.destroy();
        // The node may have closed all idle connections while the instance was frozen, so these do not count as attempts.
        if (request.reusedSocket && code !== "timeout") resolve(this.#send(path, body, deadline));
        else reject(new DurableClientError(`no response from ${host}: ${cause}`, code, { mayHaveRun: true }));
      };
      const timer = setTimeout(fail, Math.max(1, deadline - performance.now()), "the timeout expired", "timeout");
      request.on("error", fail).on("response", (response) => {
        let text = "";
        response.setEncoding("utf8").on("error", fail);
        response.on("data", (chunk) => (text += chunk));
        response.on("end", () => {
          isSettled = true;
          clearTimeout(timer);
          resolve({ status: response.statusCode, headers: response.headers, text });
        });
      });
      request.end(body);
    });
  }
}

function parseDurableReply({ status, headers, text }) {
  const reply = parseJson(text);
  if (status === 200 && reply && typeof reply === "object") return convertTimestamps(reply);
  const code = String(headers["x-amzn-errortype"] ?? "unexpected_response");
  const message = `${reply?.message ?? reply?.Message ?? text.trim().slice(0, 500)} (${status} ${code})`;
  throw new DurableClientError(message, code, { status, retryAfterMs: 1000 * Number(headers["retry-after"]) || 0 });
}

/** Replaces the API's times in seconds with dates. Payloads are strings in this API, so they stay as they are. */
function convertTimestamps(object) {
  for (const name in object) {
    const value = object[name];
    if (typeof value === "object") convertTimestamps(value);
    else if (typeof value === "number" && name.endsWith("Timestamp")) object[name] = new Date(Math.round(value * 1000));
  }
  return object;
}

class Fake {
  calls = [];
  #functions = new Map();
  #results;

  constructor(results) {
    this.#results = new Map(Object.entries(results));
  }

  record(call) {
    const outcome = this.#results.get(call.name) ?? null;
    if (outcome instanceof Error) throw outcome;
    this.calls.push(JSON.parse(JSON.stringify(call)));
    return outcome;
  }

  enqueue(name, job) {
    this.record({ method: "enqueue", name, ...job });
    const execution = `fake-${this.calls.length}`;
    this.#functions.set(execution, name);
    return execution;
  }

  result(execution) {
    const name = this.#functions.get(execution);
    if (name === undefined) throw new HearthError(`there is no execution ${execution}`, "not_found", { status: 404 });
    return this.#results.get(name) ?? null;
  }
}

let activeFake;

/**
 * Runs `action`, and returns the calls that all clients made meanwhile, without sending them. `results` maps a name to its result,
 * or to an error to throw.
 */
export async function fake(action, results = {}) {
  const previous = activeFake;
  const { calls } = (activeFake = new Fake(results));
  try {
    await action();
    return calls;
  } finally {
    activeFake = previous;
  }
}

/** Creates the context for a test of a handler. */
export function createContext(fields = {}) {
  return { id: "", headers: {}, ...fields };
}

/** Serves a handler, or the one that has this function's name. After SIGTERM, it resolves once running handlers have finished. */
export async function serve(handlers) {
  const handler = typeof handlers === "function" ? handlers : select(handlers);
  const running = new Set();
  // With a keep-alive timeout, the server could close an idle connection just as the next invocation arrives.
  const server = http.createServer({ keepAliveTimeout: 0 }, (request, response) => {
    const responding = respond(handler, request).then(({ status, body, headers }) => {
      if (!server.listening) response.setHeader("connection", "close");
      response.writeHead(status, { "content-type": "application/json", "content-length": Buffer.byteLength(body), ...headers }).end(body);
      running.delete(responding);
    });
    running.add(responding);
  });
  const signalled = new Promise((resolve) => {
    // A second signal stops the process at once.
    const stop = () => {
      process.off("SIGTERM", stop).off("SIGINT", stop);
      resolve();
    };
    process.on("SIGTERM", stop).on("SIGINT", stop);
  });
  await once(server.listen(Number(process.env["PORT"] ?? 8080), process.env["HOST"]), "listening");
  await signalled;
  const closed = once(server.close(), "close");
  // A handler can outlive its connection, and a connection that never sent a request does not close by itself.
  const drained = Promise.all(running).then(() => Promise.race([closed, sleep(500, null, { ref: false })]));
  await Promise.race([drained.then(() => Promise.all(running)), sleep(LONG_MS, null, { ref: false })]);
  server.closeAllConnections();
}

function select(handlers) {
  const name = process.env["HEARTH_FUNCTION"] ?? "";
  const byName = new Map(Object.entries(handlers));
  const handler = byName.get(name);
  if (handler) return handler;
  throw new Error(`HEARTH_FUNCTION is ${inspect(name)}, expected the name of a handler: ${[...byName.keys()].join(", ")}`);
}

async function respond(handler, request) {
  // Other methods are health checks.
  if (request.method !== "POST") return { status: request.method === "GET" ? 200 : 501, body: "{}" };
  try {
    const payload = parsePayload(request.headers, await buffer(request));
    const value = await trace(request.headers, () => handler(payload, toContext(request.headers)));
    try {
      return { status: 200, body: JSON.stringify(value) ?? "null" };
    } catch (error) {
      // Another attempt would repeat the handler's side effects, and fail in the same way.
      throw new PermanentError(`the handler's result is not JSON: ${error}`);
    }
  } catch (error) {
    const body = JSON.stringify({ error: error instanceof Error ? `${error.name}: ${error.message}` : inspect(error) });
    const delayMs = error?.[DELAY_MS];
    if (delayMs !== undefined) return { status: 503, body, headers: { "retry-after": Math.max(0, Math.ceil(delayMs / 1000)) } };
    console.error(error);
    return { status: error?.[PERMANENT] ? 422 : 500, body };
  }
}

function parsePayload(headers, body) {
  const mediaType = (headers["content-type"] ?? "application/json").replace(/;.*/, "").trim().toLowerCase();
  try {
    if (["gzip", "deflate"].includes(headers["content-encoding"] ?? ""))
      body = unzipSync(body, { maxOutputLength: DECOMPRESSED_BYTES_MAX });
    if (/[/+]json$/.test(mediaType)) return JSON.parse(body.toString() || "null");
    return mediaType.startsWith("text/") ? body.toString() : body;
  } catch (error) {
    throw new PermanentError(`the payload is not valid ${mediaType}: ${error}`);
  }
}

function toContext(headers) {
  const read = (name) => unescape(String(headers[name] ?? ""));
  const context = { id: read("ce-id") || read("x-hearth-invocation"), headers };
  const group = read("x-hearth-group") || read("ce-partitionkey");
  if (group) context.group = group;
  if (read("x-hearth-attempt")) context.attempt = Number(read("x-hearth-attempt"));
  if (read("x-hearth-timeout-ms")) context.deadline = Date.now() + Number(read("x-hearth-timeout-ms"));
  if (read("ce-type") && read("ce-type") !== "hearth.invocation") context.eventType = read("ce-type");
  return context;
}
