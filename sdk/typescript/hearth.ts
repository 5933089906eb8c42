// Hearth's library for Node.js 26 and later: calls functions, queues jobs, emits events and serves handlers.
//
// This file is the whole library. To update it, run `hearth sdk typescript > hearth.ts` or `hearth sdk node > hearth.js`.

import { AsyncLocalStorage } from "node:async_hooks";
import { createHash, randomUUID } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import * as http from "node:http";
import * as https from "node:https";
import type { Socket } from "node:net";
import { unescape } from "node:querystring";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import { unzipSync } from "node:zlib";

const ATTEMPTS = 5;
const BATCH_LEN_MAX = 1000;
const DECOMPRESSED_BYTES_MAX = 64 << 20;
const PROGRESS_BYTES_MAX = 4096;
const LINE_BYTES_MAX = 64 << 10;
// The payloads that `map` sends in one request, and the payloads and unread results beyond which it queues no more jobs.
const MAP_BATCH_BYTES = 1 << 20;
const MAP_BYTES_MAX = 256 << 20;
// Default timeouts: for requests that only store something, and for those that wait for a function.
const SHORT_MS = 60_000;
const LONG_MS = 900_000;
const CONNECT_TIMEOUT_MS = 10_000;
// How long a node holds a request for a result. Proxies commonly wait 30 s or more for a response.
const WAIT_MS_MAX = 20_000;
// Some proxies close a connection that was idle for 5 s, and a request that is sent just then has an unknown outcome.
const IDLE_TIMEOUT_MS = 4000;
// Node.js fires longer timers immediately.
const TIMER_MS_MAX = 2 ** 31 - 1;
const FINAL_STATUSES = ["succeeded", "failed", "cancelled", "expired"];
// With this charset, a node treats a result as bytes even if it happens to be valid UTF-8.
const BYTES_TYPE = "application/octet-stream; charset=binary";
// The AWS_ENDPOINT_URL_LAMBDA that a node gives a workflow. The key in its path replaces a signature.
const INSTANCE_ENDPOINT = /^http:\/\/[^/]+\/lambda\/[0-9a-f]{64}$/;

export type Key = string | number | bigint;

export interface Timeout {
  /** Limits the whole call, including retries. */
  timeoutMs?: number;
}

export interface EventOptions {
  /** An idempotency key. Calls with the same key queue the work once. */
  key?: Key;
  group?: Key;
}

export interface JobOptions extends EventOptions {
  delayMs?: number;
}

export interface Job extends JobOptions {
  payload: unknown;
}

export interface MapOptions {
  /** Repeating a call with the same key and payloads reuses its jobs. */
  key?: Key;
  /** How many jobs are queued ahead of the last result that was yielded. */
  inFlight?: number;
  /** Yields a `HearthError` for a job that does not succeed, instead of throwing it. */
  returnErrors?: boolean;
  /** Limits the wait for each result. */
  timeoutMs?: number;
}

/** The current state of a job or workflow. */
export interface Status<Progress = any> {
  status: "accepted" | "queued" | "running" | "succeeded" | "failed" | "cancelled" | "expired";
  isFinished: boolean;
  attempts: number;
  /** The last value that the handler passed to `context.progress`. */
  progress: Progress | null;
  error: string | null;
}

export interface ClientOptions {
  /**
   * The URL of the functions API. If it is set, the client ignores the environment. Given the URLs of several nodes, the client moves to
   * the next one after a temporary failure.
   */
  url?: string | readonly string[];
  eventsUrl?: string;
  token?: string;
  space?: string;
}

/** Describes the invocation that a handler is running. */
export interface Context {
  /** The ID of the job or event, which is the same for all of its attempts. */
  id: string;
  /** Counts from 1. Only jobs have it. */
  attempt?: number;
  group?: string;
  /** When the node stops waiting, comparable with `Date.now()`. */
  deadline?: number;
  eventType?: string;
  headers: http.IncomingHttpHeaders;
  /** Aborts when the job is cancelled or times out. The handler should then return or throw. */
  signal: AbortSignal;
  /** The last value that this attempt or an earlier one passed to `progress`. */
  lastProgress?: any;
  /** Reports a job's progress as a JSON value of up to 4 KiB. It returns at once, and the newest value is stored every second. */
  progress(value: unknown): void;
}

export type Handler<Payload = any> = (payload: Payload, context: Context) => unknown;

/** A call that `fake` recorded. `name` is the function or the event type. */
export interface Call extends Job {
  method: "invoke" | "enqueue" | "emit" | "cancel" | "completeCallback" | "failCallback";
  name: string;
  callback?: string;
}

type Payloads = Iterable<unknown> | AsyncIterable<unknown>;

interface RequestOptions {
  headers?: Record<string, string>;
  isIdempotent?: boolean;
  isInvocation?: boolean;
  /** Retries until the deadline, to outlast an outage. */
  isPersistent?: boolean;
  isDownload?: boolean;
}

interface Reply {
  status: number;
  headers: http.IncomingHttpHeaders;
  body: Buffer;
}

/** A call failed. Unless `mayHaveRun` is set, nothing ran or was stored, so it is safe to repeat the call. */
export class HearthError extends Error {
  override name = "HearthError";
  code: string;
  status: number | undefined;
  mayHaveRun: boolean;
  retryAfterMs: number;

  constructor(message: string, code = "", details: { status?: number | undefined; mayHaveRun?: boolean; retryAfterMs?: number } = {}) {
    super(message);
    this.code = code;
    this.status = details.status;
    this.mayHaveRun = details.mayHaveRun ?? false;
    this.retryAfterMs = details.retryAfterMs ?? 0;
  }
}

/** A batch was not fully accepted. `accepted` maps the indexes of jobs to execution IDs, and `rejected` to errors. */
export class BatchError extends HearthError {
  override name = "BatchError";
  accepted: Map<number, string>;
  rejected: Map<number, HearthError>;

  constructor(accepted: Map<number, string>, rejected: Map<number, HearthError>) {
    const [index, first] = [...rejected][0]!;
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
  override name = "PermanentError";
  readonly [PERMANENT] = true;
}

/** Throw this in a handler to fail this attempt, and delay the next one by at least `delayMs`. */
export class RetryAfter extends Error {
  override name = "RetryAfter";
  readonly [DELAY_MS]: number;

  constructor(delayMs: number, message = "the handler asked for a delay") {
    super(message);
    this[DELAY_MS] = delayMs;
  }

  get delayMs(): number {
    return this[DELAY_MS];
  }
}

/** Calls a node. Without `url`, it finds the node, the token and the space in the environment. */
export class Client {
  readonly #api: Api;

  constructor(options: ClientOptions = {}) {
    this.#api = new Api(options);
  }

  /** Runs a function and returns its result. */
  async invoke<Result = unknown>(name: string, payload: unknown = null, { timeoutMs = LONG_MS }: Timeout = {}): Promise<Result> {
    if (activeFake) return activeFake.record({ method: "invoke", name, payload }) as Result;
    const body = encode({ function_name: name, payload });
    return decode(await this.#api.request("POST", "/invoke", body, after(timeoutMs), { isInvocation: true }), "result");
  }

  /** Queues a job or starts a workflow, and returns its ID. */
  async enqueue(name: string, payload: unknown = null, { timeoutMs = SHORT_MS, ...options }: JobOptions & Timeout = {}): Promise<string> {
    const job = { payload, ...options };
    const body = encode({ function_name: name, async: true, ...toItem(job) });
    if (activeFake) return activeFake.enqueue(name, job);
    const outcome = toExecutionId(await this.#api.request("POST", "/invoke", body, after(timeoutMs), { isIdempotent: job.key != null }));
    if (outcome instanceof HearthError) throw outcome;
    return outcome;
  }

  /** Queues jobs and returns their IDs in order. Throws `BatchError` unless all were accepted. The timeout is per 1,000 jobs. */
  async enqueueMany(name: string, jobs: Iterable<Job>, { timeoutMs = SHORT_MS }: Timeout = {}): Promise<string[]> {
    const all = [...jobs];
    // Encode everything first, so that an invalid job cannot interrupt a partly sent batch.
    const chunks = [];
    for (let start = 0; start < all.length; start += BATCH_LEN_MAX) {
      const items = all.slice(start, start + BATCH_LEN_MAX).map(toItem);
      chunks.push({ start, items, body: encode({ function_name: name, items }) });
    }
    if (activeFake) return all.map((job) => activeFake!.enqueue(name, job));
    const accepted = new Map<number, string>();
    const rejected = new Map<number, HearthError>();
    for (const { start, items, body } of chunks) {
      let outcomes: (string | HearthError)[];
      try {
        // Later jobs must not overtake a rejected job of their group.
        if (rejected.size > 0) throw new HearthError("not sent, because an earlier job was rejected", "not_sent");
        const isIdempotent = items.every((item) => item.idempotency_key !== undefined);
        outcomes = (await this.#api.request("POST", "/invoke/batch", body, after(timeoutMs), { isIdempotent })).results.map(toExecutionId);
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

  /** Runs a job for each payload, and yields the results in order. Jobs are queued as you iterate. */
  map<Result = unknown>(name: string, payloads: Payloads, options?: MapOptions & { returnErrors?: false }): AsyncGenerator<Result>;
  map<Result = unknown>(name: string, payloads: Payloads, options: MapOptions): AsyncGenerator<Result | HearthError>;
  async *map(name: string, payloads: Payloads, options: MapOptions = {}): AsyncGenerator<unknown> {
    const { key = randomUUID(), inFlight = BATCH_LEN_MAX, returnErrors = false, timeoutMs = LONG_MS } = options;
    if (!Number.isInteger(inFlight) || inFlight < 1) throw new TypeError(`inFlight is ${inspect(inFlight)}, expected a positive integer`);
    const jobs = numberJobs(payloads, checkKey(key));
    const outcomes = activeFake?.map(name, jobs) ?? new MapWindow(this.#api, name, jobs, inFlight, timeoutMs).outcomes();
    try {
      for await (const outcome of outcomes) {
        if (outcome instanceof HearthError && !returnErrors) throw outcome;
        yield outcome;
      }
    } catch (error) {
      // Other jobs may have been queued.
      if (error instanceof HearthError) error.mayHaveRun = true;
      throw error;
    } finally {
      await jobs.return(undefined);
    }
  }

  /** Sends an event to its subscribers. */
  async emit(type: string, data: unknown = null, { timeoutMs = SHORT_MS, ...options }: EventOptions & Timeout = {}): Promise<void> {
    if (!/^[\w.:/-]+$/.test(type) || type === "http" || type === "invoke") {
      throw new TypeError(`the event type is ${inspect(type)}, expected letters, digits and .-_:/, and not http or invoke`);
    }
    const headers: Record<string, string> = { event: type };
    // The node removes the quotes, which protect spaces and quotes at the ends of the key.
    if (options.key != null) headers["idempotency-key"] = `"${checkKey(options.key)}"`;
    if (options.group != null) headers["ce-partitionkey"] = encodeURIComponent(toText(options.group));
    if (activeFake) return void activeFake.record({ method: "emit", name: type, payload: data, ...options });
    await this.#api.request("POST", "/", encode(data), after(timeoutMs), { headers, isIdempotent: options.key != null });
  }

  /** Waits for a job or workflow and returns its result. Throws `HearthError` if it did not succeed. */
  async result<Result = unknown>(execution: string, { timeoutMs = LONG_MS }: Timeout = {}): Promise<Result> {
    if (activeFake) return activeFake.result(execution) as Result;
    const deadline = after(timeoutMs);
    for await (const requestDeadline of polls(timeoutMs)) {
      const path = `${this.#api.execution(execution)}?wait=${toDuration(remaining(deadline))}`;
      const found = await this.#api.request("GET", path, undefined, requestDeadline, { isIdempotent: true, isPersistent: true });
      if (FINAL_STATUSES.includes(found.status)) return this.#api.readResult(execution, found, deadline);
    }
    throw new HearthError(`execution ${execution} has not finished after ${timeoutMs} ms`, "timeout", { mayHaveRun: true });
  }

  /** Returns the status and the progress of a job or workflow, without waiting for it. */
  async status<Progress = any>(execution: string, { timeoutMs = SHORT_MS }: Timeout = {}): Promise<Status<Progress>> {
    if (activeFake) return activeFake.status(execution);
    return toStatus(await this.#api.request("GET", this.#api.execution(execution), undefined, after(timeoutMs), { isIdempotent: true }));
  }

  /** Cancels a job or workflow, and returns its status. A job stays `running` until its handler has stopped. */
  async cancel(execution: string, { timeoutMs = SHORT_MS }: Timeout = {}): Promise<Status> {
    if (activeFake) return activeFake.cancel(execution);
    return toStatus(await this.#api.request("DELETE", this.#api.execution(execution), undefined, after(timeoutMs), { isIdempotent: true }));
  }

  /** Completes the callback `name` of the workflow that was started with `key`. A result that is not a string becomes JSON text. */
  async completeCallback(workflow: string, key: Key, name: string, result: unknown = null, options: Timeout = {}): Promise<void> {
    if (activeFake) return void activeFake.record({ method: "completeCallback", name: workflow, payload: result, key, callback: name });
    const body = result === null ? "" : typeof result === "string" ? result : encode(result);
    const { path, deadline } = await this.#findCallback(workflow, key, name, options);
    await this.#api.request("POST", `${path}/succeed`, body, deadline, { isIdempotent: true });
  }

  /** Like `completeCallback`, but the workflow receives an error. */
  async failCallback(workflow: string, key: Key, name: string, message: string, options: Timeout = {}): Promise<void> {
    if (activeFake) return void activeFake.record({ method: "failCallback", name: workflow, payload: message, key, callback: name });
    const { path, deadline } = await this.#findCallback(workflow, key, name, options);
    await this.#api.request("POST", `${path}/fail`, JSON.stringify({ ErrorMessage: message }), deadline, { isIdempotent: true });
  }

  /** Returns the path of a callback. Waits if the workflow has not created it yet. */
  async #findCallback(workflow: string, key: Key, name: string, { timeoutMs = SHORT_MS }: Timeout) {
    const base = this.#api.executions();
    const query = `${base}?function=${encodeURIComponent(workflow.replace(/:.*/, ""))}&name=${workflowName(checkKey(key))}&`;
    const subject = `workflow ${workflow} with key ${inspect(key)}`;
    for await (const deadline of polls(timeoutMs)) {
      const [execution] = await this.#list(query, "executions", deadline);
      if (!execution) throw new HearthError(`there is no ${subject}`, "not_found", { status: 404 });
      const operations = await this.#list(`${base}/${execution.id}/operations?`, "operations", deadline).catch((error): any[] => {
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

  async #list(path: string, name: string, deadline: number): Promise<any[]> {
    const items = [];
    for (let cursor = ""; ;) {
      const page = await this.#api.request("GET", `${path}limit=1000${cursor}`, undefined, deadline, { isIdempotent: true });
      items.push(...page[name]);
      if (page.next == null) return items;
      cursor = `&after=${page.next}`;
    }
  }
}

/** Finds a node, and sends requests to its API. */
class Api {
  readonly #options: ClientOptions;
  #urlIndex = 0;

  constructor(options: ClientOptions) {
    this.#options = options;
  }

  executions(): string {
    const { space } = this.#settings();
    if (!space) throw new HearthError("HEARTH_SPACE is not set: upgrade the node, or add it to the function's env", "not_configured");
    return `/v1/spaces/${encodeURIComponent(space)}/executions`;
  }

  execution(id: string): string {
    return `${this.executions()}/${encodeURIComponent(id)}`;
  }

  /** Returns the result in the record of a finished execution, or downloads it if it is large. */
  async readResult(execution: string, { status, error, result }: any, deadline: number): Promise<any> {
    const failure = (what: string, code: string) => new HearthError(`execution ${execution} ${what}`, code, { mayHaveRun: true });
    if (status !== "succeeded") throw failure(`has status ${status}: ${error?.message ?? "no reason was recorded"}`, error?.code ?? status);
    if (result && !result.truncated) return decode(result, "value");
    if (!result?.url) throw failure("succeeded, but its full result is not stored", "result_incomplete");
    const options = { isIdempotent: true, isPersistent: true, isDownload: true };
    const body = await this.request("GET", `${this.execution(execution)}/result`, undefined, Math.max(deadline, after(SHORT_MS)), options);
    if (result.encoding === "base64") return body;
    return isJson(result.contentType ?? "") ? parseExact(body.toString()) : body.toString();
  }

  /** Sends a request, and retries it while that is safe. */
  async request(method: string, path: string, body: string | undefined, deadline: number, options: RequestOptions): Promise<any> {
    const { url, eventsUrl, token, space } = this.#settings();
    const [selected, variable] = path === "/" ? [eventsUrl, "HEARTH_EVENTS_API"] : [url, "HEARTH_FUNCTIONS_API"];
    const urls = typeof selected === "string" ? [selected] : (selected ?? []);
    if (!urls[0]) {
      throw new HearthError(`no node is configured: outside a function, set ${variable}; in tests, use fake()`, "not_configured");
    }
    const headers: Record<string, string> = { ...traceHeaders.getStore(), ...options.headers };
    if (token) headers["authorization"] = `Bearer ${token}`;
    if (space && !path.startsWith("/v1/")) headers["space"] = space;
    let mayHaveRun = false;
    for (let attempt = 1; ; attempt++) {
      const urlIndex = this.#urlIndex;
      // A machine that has lost power closes no connections.
      const attemptDeadline = options.isPersistent ? Math.min(deadline, after(SHORT_MS)) : deadline;
      try {
        const reply = await Pool.of(urls[urlIndex % urls.length]!).send(method, path, headers, body, attemptDeadline);
        return options.isDownload && reply.status === 200 ? reply.body : parseReply(reply, options);
      } catch (error) {
        if (!(error instanceof HearthError)) throw error;
        const isSafe = options.isIdempotent || !error.mayHaveRun;
        // A later rejection does not undo an earlier attempt.
        mayHaveRun = error.mayHaveRun = method !== "GET" && (mayHaveRun || error.mayHaveRun);
        const pause = Math.max(error.retryAfterMs, 100 * 2 ** Math.min(attempt, ATTEMPTS)) * (1 + Math.random() / 4);
        const isTemporary = [undefined, 429, 503, ...(options.isIdempotent ? [502, 504] : [])].includes(error.status);
        if (isTemporary) this.#urlIndex = urlIndex + 1;
        if (!isSafe || !isTemporary || (attempt === ATTEMPTS && !options.isPersistent) || after(pause) >= deadline) throw error;
        if (attempt === ATTEMPTS) console.warn(`hearth: ${error.message}; retrying until the timeout`);
        await sleep(pause);
      }
    }
  }

  #settings() {
    const { url, eventsUrl, token, space } = this.#options;
    if (url) return { url, eventsUrl, token, space: space || "default" };
    const { HEARTH_URL, HEARTH_TOKEN, HEARTH_SPACE } = process.env;
    if (HEARTH_URL) return { url: HEARTH_URL, eventsUrl: HEARTH_URL, token: token || HEARTH_TOKEN, space: space || HEARTH_SPACE };
    const { HEARTH_FUNCTIONS_API, HEARTH_EVENTS_API, HEARTH_TOKEN_FILE } = process.env;
    return {
      url: HEARTH_FUNCTIONS_API,
      eventsUrl: eventsUrl || HEARTH_EVENTS_API,
      token: token || HEARTH_TOKEN || (HEARTH_TOKEN_FILE && readFileSync(HEARTH_TOKEN_FILE, "utf8").trim()),
      space: space || HEARTH_SPACE || "default",
    };
  }
}

const client = new Client();
export const invoke = client.invoke.bind(client);
export const enqueue = client.enqueue.bind(client);
export const enqueueMany = client.enqueueMany.bind(client);
export const map: Client["map"] = client.map.bind(client);
export const emit = client.emit.bind(client);
export const result = client.result.bind(client);
export const status = client.status.bind(client);
export const cancel = client.cancel.bind(client);
export const completeCallback = client.completeCallback.bind(client);
export const failCallback = client.failCallback.bind(client);

const traceHeaders = new AsyncLocalStorage<Record<string, string>>();

/** Makes the calls in `action` continue the trace of a request with these headers. `serve` does this for its handlers. */
export function trace<Result>(headers: http.IncomingHttpHeaders | Headers, action: () => Result): Result {
  const found: Record<string, string> = {};
  for (const name of ["traceparent", "tracestate"]) {
    const value = headers instanceof Headers ? headers.get(name) : headers[name];
    if (typeof value === "string" && /^[ -~]+$/.test(value)) found[name] = value;
  }
  return traceHeaders.run(found, action);
}

async function* numberJobs(payloads: Payloads, prefix: string): AsyncGenerator<Job, undefined> {
  let index = 0;
  for await (const payload of payloads) yield { payload, key: `${prefix}-${index++}` };
}

interface MapJob {
  /** The job's JSON in a batch. It is emptied once the node has decided on the job. */
  item: string;
  size: number;
  readAt: number;
  execution?: string;
  /** The record of the finished execution, or a `HearthError` if there is none. */
  outcome?: unknown;
}

/** The state of one call of `map`: the jobs that were read from the input, and whose results were not yielded yet. */
class MapWindow {
  readonly #api: Api;
  readonly #name: string;
  readonly #inFlight: number;
  readonly #timeoutMs: number;
  readonly #window: MapJob[] = [];
  #input: AsyncIterator<Job> | undefined;
  #inputFailure: { error: unknown } | undefined;
  #windowBytes = 0;
  #unsent: MapJob[] = [];
  #batchBytes = MAP_BATCH_BYTES;
  #resendAt = 0;

  constructor(api: Api, name: string, jobs: AsyncIterator<Job>, inFlight: number, timeoutMs: number) {
    this.#api = api;
    this.#name = name;
    this.#input = jobs;
    this.#inFlight = inFlight;
    this.#timeoutMs = timeoutMs;
  }

  /** Yields each job's result or error. If the input fails, the earlier jobs are yielded before its error is thrown. */
  async *outcomes(): AsyncGenerator<unknown> {
    while (await this.#waitForFirst()) {
      const { execution, outcome, size } = this.#window.shift()!;
      this.#windowBytes -= size;
      yield outcome instanceof HearthError ? outcome : this.#api.readResult(execution!, outcome, after(this.#timeoutMs)).catch(asOutcome);
    }
    if (this.#inputFailure) throw this.#inputFailure.error;
  }

  async #waitForFirst(): Promise<boolean> {
    const started = performance.now();
    while (true) {
      // Results that are ready go first, unless the cluster could run out of work while the caller handles them.
      if (this.#window.length <= this.#inFlight / 2 || !this.#window[0]!.outcome) {
        await this.#readInput();
        await this.#send();
      }
      const [first] = this.#window;
      if (!first) return false;
      const deadline = Math.max(started, first.readAt) + this.#timeoutMs;
      if (!first.outcome) await this.#collect(deadline);
      if (first.outcome) return true;
      if (!remaining(deadline)) {
        const subject = first.execution ? `execution ${first.execution} has not finished` : "the next job was not accepted";
        throw new HearthError(`${subject} after ${this.#timeoutMs} ms`, "timeout");
      }
    }
  }

  #hasCapacity(): boolean {
    return this.#input !== undefined && this.#window.length < this.#inFlight && this.#windowBytes < MAP_BYTES_MAX;
  }

  /** Reads one batch. If the input is slow, the batch is smaller, so that its first jobs start soon. */
  async #readInput(): Promise<void> {
    if (this.#unsent.length > 0) return;
    const flushAt = after(100);
    const bytesMax = this.#windowBytes + this.#batchBytes;
    while (this.#hasCapacity()) {
      const item = await this.#nextItem();
      if (!item) return;
      const job = { item, size: Buffer.byteLength(item), readAt: performance.now() };
      this.#window.push(job);
      this.#windowBytes += job.size;
      this.#unsent.push(job);
      if (this.#unsent.length === BATCH_LEN_MAX || this.#windowBytes >= bytesMax || job.readAt >= flushAt) return;
    }
  }

  async #nextItem(): Promise<string | undefined> {
    try {
      const { done, value } = await this.#input!.next();
      if (!done) return encode(toItem(value));
    } catch (error) {
      this.#inputFailure = { error };
    }
    this.#input = undefined;
    return undefined;
  }

  /** Queues one batch. Jobs that are rejected temporarily, as by a full queue, are sent again later. */
  async #send(): Promise<void> {
    if (this.#unsent.length === 0 || remaining(this.#resendAt)) return;
    let bytes = 0;
    const batch = this.#unsent.filter((job, index) => (bytes += job.size) <= this.#batchBytes || index === 0);
    const body = `{"function_name":${encode(this.#name)},"items":[${batch.map((job) => job.item).join(",")}]}`;
    const reply = await this.#post("/invoke/batch", body, after(this.#timeoutMs)).catch(asOutcome);
    if (reply instanceof HearthError) {
      if (reply.status !== 413) throw reply;
      if (batch.length > 1) this.#batchBytes = batch.reduce((sum, job) => sum + job.size, 0) / 2;
      else this.#unsent.shift()!.outcome = reply;
      return;
    }
    for (const [index, job] of batch.entries()) {
      const outcome = toExecutionId(reply.results[index]);
      if (!(outcome instanceof HearthError)) {
        job.execution = outcome;
      } else if ([429, 502, 503, 504].includes(outcome.status ?? 0)) {
        if (!this.#resendAt) console.warn(`hearth: ${outcome.message}; retrying until the timeout`);
        this.#resendAt = after(Math.max(outcome.retryAfterMs, 500));
        continue;
      } else {
        job.outcome = outcome;
      }
      job.item = "";
    }
    this.#unsent = this.#unsent.filter((job) => job.item);
  }

  /** Reads the records of finished jobs. It waits for one until more jobs can be sent. */
  async #collect(deadline: number): Promise<void> {
    const waitMs = remaining(this.#unsent.length > 0 ? Math.min(deadline, this.#resendAt) : this.#hasCapacity() ? 0 : deadline);
    // A node that is shutting down responds without waiting.
    const repeatAt = after(Math.min(waitMs, 250));
    const unread = this.#window.filter((job) => job.execution && !job.outcome).slice(0, BATCH_LEN_MAX);
    if (unread.length > 0) {
      const body = encode({ ids: unread.map((job) => job.execution), wait: toDuration(waitMs) });
      const { finished, missing } = await this.#post(`${this.#api.executions()}/results`, body, deadline);
      const outcomes = new Map<string, any>(finished.map((found: any) => [found.id, found]));
      for (const id of missing) {
        outcomes.set(id, new HearthError(`the record of execution ${id} was removed`, "not_found", { status: 404, mayHaveRun: true }));
      }
      for (const job of unread) {
        job.outcome = outcomes.get(job.execution!);
        // Unread results take up storage in the cluster, which deletes them early if it is full.
        const resultBytes = outcomes.get(job.execution!)?.result?.bytes ?? 0;
        job.size += resultBytes;
        this.#windowBytes += resultBytes;
      }
      if (outcomes.size > 0) return;
    }
    if (remaining(repeatAt)) await sleep(remaining(repeatAt));
  }

  #post(path: string, body: string, deadline: number): Promise<any> {
    return this.#api.request("POST", path, body, Math.max(deadline, after(0)) + 1000, { isIdempotent: true, isPersistent: true });
  }
}

function asOutcome(error: unknown): HearthError {
  if (error instanceof HearthError) return error;
  throw error;
}

/** Keeps the connections to one URL. */
class Pool {
  static readonly #all = new Map<string, Pool>();
  readonly #url: URL;
  readonly #hostname: string;
  readonly #prefix: string;
  readonly #protocol: typeof http | typeof https;
  readonly #agent: http.Agent;
  // The agent's own idle timeout costs more CPU time, and does not fire while the event loop is busy.
  readonly #expiresAt = new WeakMap<Socket, number>();

  static of(url: string): Pool {
    if (!Pool.#all.has(url)) Pool.#all.set(url, new Pool(url));
    return Pool.#all.get(url)!;
  }

  constructor(url: string) {
    this.#url = new URL(url);
    if (!/^https?:$/.test(this.#url.protocol)) throw new TypeError(`the node's URL is ${inspect(url)}, expected http:// or https://`);
    this.#hostname = this.#url.hostname.replace(/[[\]]/g, "");
    this.#prefix = this.#url.pathname.replace(/\/+$/, "");
    this.#protocol = this.#url.protocol === "https:" ? https : http;
    this.#agent = new this.#protocol.Agent({ keepAlive: true });
  }

  /** Sends a request once. If a connection fails after that, nobody can tell whether the request arrived. */
  send(method: string, path: string, headers: Record<string, string>, body: string | undefined, deadline: number): Promise<Reply> {
    // Events and a plain timer take much less CPU time than stream consumers and an AbortSignal.
    return new Promise((resolve, reject) => {
      const timeoutMs = remaining(deadline);
      if (!timeoutMs) throw new HearthError("the timeout expired before the request was sent", "timeout");
      const { host, port } = this.#url;
      const request = this.#protocol.request({
        hostname: this.#hostname,
        port,
        path: this.#prefix + path,
        method,
        headers,
        agent: this.#agent,
      });
      if (body !== undefined) request.setHeader("content-type", "application/json");
      let state: "connecting" | "sent" | "settled" = "connecting";
      let connectTimer: NodeJS.Timeout | undefined;
      const settle = () => {
        state = "settled";
        clearTimeout(timer);
        clearTimeout(connectTimer);
      };
      const fail = (cause: unknown, code = "interrupted") => {
        if (state === "settled") return;
        const isSent = state === "sent";
        settle();
        request.destroy();
        // The other connections have probably failed too, and would use up the remaining attempts.
        this.#closeIdle();
        if (isSent) reject(new HearthError(`no response from ${host}: ${cause}`, code, { mayHaveRun: true }));
        else if (request.reusedSocket) resolve(this.send(method, path, headers, body, deadline));
        else reject(new HearthError(`cannot connect to ${host}: ${cause}`, "unreachable"));
      };
      const write = () => {
        if (state !== "connecting") return;
        const socket = request.socket!;
        const isExpired = request.reusedSocket && !remaining(this.#expiresAt.get(socket) ?? 0);
        if (isExpired || !socket.writable || socket.readableEnded) return fail("the connection was closed");
        state = "sent";
        clearTimeout(connectTimer);
        request.end(body);
      };
      const timer = setTimeout(fail, Math.min(timeoutMs, TIMER_MS_MAX), "the timeout expired", "timeout");
      request.on("error", fail).on("socket", (socket: Socket) => {
        // If the event loop was busy, it has not noticed that the server closed the connection. It polls between two turns.
        if (request.reusedSocket) return void setImmediate(() => setImmediate(write));
        connectTimer = setTimeout(fail, CONNECT_TIMEOUT_MS, "the timeout expired");
        socket.once(this.#protocol === https ? "secureConnect" : "connect", write);
      });
      request.on("response", (response) => {
        const chunks: Buffer[] = [];
        response.on("error", fail).on("data", (chunk) => chunks.push(chunk));
        response.on("end", () => {
          settle();
          this.#expiresAt.set(request.socket!, after(IDLE_TIMEOUT_MS));
          resolve({ status: response.statusCode!, headers: response.headers, body: Buffer.concat(chunks) });
        });
      });
    });
  }

  #closeIdle(): void {
    for (const socket of Object.values(this.#agent.freeSockets).flat()) socket?.destroy();
  }
}

function parseReply({ status, headers, body }: Reply, options: RequestOptions) {
  const text = body.toString();
  if (headers["x-hearth-warning"]) console.warn(`hearth: ${headers["x-hearth-warning"]}`);
  const reply = parseJson(text);
  // Only events, callbacks and progress are confirmed without a body.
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

function parseJson(text: string): any {
  try {
    return parseExact(text);
  } catch {
    return null;
  }
}

/** Parses JSON. An integer that a number cannot hold exactly becomes a bigint. */
function parseExact(text: string): any {
  // A reviver is several times slower, so it runs only if such an integer can be in the text.
  if (!/(?:^|[\s:,[])-?\d{16}/.test(text)) return JSON.parse(text);
  return JSON.parse(text, (_key, value, context?: { source?: string }) => {
    const isRounded = typeof value === "number" && !Number.isSafeInteger(value) && /^-?\d+$/.test(context?.source ?? "");
    return isRounded ? BigInt(context!.source!) : value;
  });
}

/** Encodes a value as JSON, and a bigint as an integer. */
function encode(value: unknown): string {
  try {
    return JSON.stringify(value) ?? "null";
  } catch {
    // A replacer is slower too. Other errors than the one for a bigint occur again.
    return JSON.stringify(value, (_key, item) => (typeof item === "bigint" ? (JSON as any).rawJSON(`${item}`) : item));
  }
}

function isJson(contentType: string): boolean {
  return /^[^;]*[/+]json\s*(;|$)/i.test(contentType);
}

function decode(reply: any, name: string) {
  return reply.encoding === "base64" ? Buffer.from(reply[name], "base64") : (reply[name] ?? null);
}

/** Converts an integer ID to a string, unless it may have been rounded. */
function toText(value: Key): string {
  if (typeof value === "string") return value;
  if (typeof value === "bigint" || Number.isSafeInteger(value)) return `${value}`;
  throw new TypeError(`a key or group is ${inspect(value)}, expected a string, a safe integer or a bigint`);
}

function checkKey(key: Key): string {
  const text = toText(key);
  if (/^[ -~]{1,255}$/.test(text)) return text;
  throw new TypeError(`the key is ${inspect(key)}, expected 1 to 255 printable ASCII characters`);
}

function toStatus({ status, attemptsMade = 0, progress = null, error }: any): Status {
  return { status, isFinished: FINAL_STATUSES.includes(status), attempts: attemptsMade, progress, error: error?.message ?? null };
}

function toItem(job: Job) {
  if (!Object.hasOwn(job, "payload")) throw new TypeError(`a job is ${inspect(job)}, expected an object with a payload`);
  const { payload, key, group, delayMs } = job;
  // JSON has no NaN, so the job would run at once.
  if (delayMs != null && !Number.isFinite(delayMs)) throw new TypeError(`delayMs is ${inspect(delayMs)}, expected a number`);
  return {
    payload,
    idempotency_key: key == null ? undefined : checkKey(key),
    group: group == null ? undefined : toText(group),
    delay_seconds: delayMs == null ? undefined : delayMs / 1000,
  };
}

function toExecutionId({ execution, status, error }: any): string | HearthError {
  if (error) {
    const details = { status: error.status, mayHaveRun: error.status >= 500, retryAfterMs: 1000 * (error.retry_after_seconds ?? 0) };
    return new HearthError(`${error.code} (${error.status}): ${error.message}`, error.code, details);
  }
  if (status !== "cancelled") return execution;
  return new HearthError(`the key belongs to execution ${execution}, which was cancelled; use a new key`, "cancelled");
}

/** Derives a workflow's name from its idempotency key, as the node does. */
function workflowName(key: string): string {
  if (/^[\w-]{1,64}$/.test(key)) return key;
  const length = Buffer.alloc(8);
  length.writeBigUInt64BE(BigInt(key.length));
  return `key-${createHash("sha256").update(length).update(key).digest("hex").slice(0, 32)}`;
}

function after(ms: number): number {
  return performance.now() + ms;
}

function remaining(deadline: number): number {
  return Math.max(deadline - performance.now(), 0) || 0;
}

function toDuration(waitMs: number): string {
  return `${Math.ceil(Math.min(waitMs, WAIT_MS_MAX))}ms`;
}

/** Yields the deadline for each poll's requests. Polls start up to a second apart, so one that waited needs no pause after it. */
async function* polls(timeoutMs: number) {
  const deadline = after(timeoutMs);
  for (let intervalMs = 50; ; intervalMs = Math.min(intervalMs * 1.5, 1000)) {
    const nextAt = after(intervalMs);
    yield Math.max(deadline, after(0)) + 1000;
    if (!remaining(deadline)) return;
    await sleep(remaining(Math.min(nextAt, deadline)));
  }
}

/**
 * Returns the options for `withDurableExecution` that make AWS's SDK store its checkpoints with plain HTTP requests, which take less
 * CPU time than its Lambda client. Outside a Hearth workflow, such as on AWS, the options are empty and the SDK keeps its own client.
 */
export function durableOptions(): { durableExecutionClient?: DurableClient } {
  const endpoint = process.env["AWS_ENDPOINT_URL_LAMBDA"] ?? "";
  return INSTANCE_ENDPOINT.test(endpoint) ? { durableExecutionClient: new DurableClient(endpoint) } : {};
}

/** The SDK recognises its `DurableExecutionClientError` by these fields. `scope` says what fails: this invocation, or the workflow. */
class DurableClientError extends HearthError {
  override name = "DurableExecutionClientError";
  readonly isDurableExecutionClientError = true;
  scope: "INVOCATION" | "EXECUTION" = "INVOCATION";

  get isTemporary(): boolean {
    return this.status === undefined || this.status === 429 || this.status < 400 || this.status >= 500;
  }
}

/** Implements the SDK's `DurableExecutionClient`. */
class DurableClient {
  readonly #pool: Pool;

  constructor(endpoint: string) {
    this.#pool = Pool.of(endpoint);
  }

  async checkpoint({ DurableExecutionArn, ...fields }: { DurableExecutionArn: string | undefined; ClientToken?: string | undefined }) {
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
  async getExecutionState({ DurableExecutionArn, ...fields }: { DurableExecutionArn: string | undefined }) {
    const query = Object.entries(fields).flatMap(([name, value]) => (value == null ? [] : `${name}=${encodeURIComponent(`${value}`)}`));
    return this.#request(DurableExecutionArn, `state?${query.join("&")}`, undefined);
  }

  /** Sends a POST, or a GET if there is no body. Both are idempotent, so every temporary failure is retried. */
  async #request(arn: string | undefined, operation: string, body: string | undefined): Promise<any> {
    const path = `/2025-12-01/durable-executions/${encodeURIComponent(arn ?? "")}/${operation}`;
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

  #send(path: string, body: string | undefined, deadline: number): Promise<Reply> {
    return this.#pool.send(body === undefined ? "GET" : "POST", path, {}, body, deadline).catch((error) => {
      const { message, code, mayHaveRun } = asOutcome(error);
      throw new DurableClientError(message, code, { mayHaveRun });
    });
  }
}

function parseDurableReply({ status, headers, body }: Reply) {
  const text = body.toString();
  const reply = parseJson(text);
  if (status === 200 && reply && typeof reply === "object") return convertTimestamps(reply);
  const code = String(headers["x-amzn-errortype"] ?? "unexpected_response");
  const message = `${reply?.message ?? reply?.Message ?? text.trim().slice(0, 500)} (${status} ${code})`;
  throw new DurableClientError(message, code, { status, retryAfterMs: 1000 * Number(headers["retry-after"]) || 0 });
}

/** Replaces the API's times in seconds with dates. Payloads are strings in this API, so they stay as they are. */
function convertTimestamps(object: any): any {
  for (const name in object) {
    const value = object[name];
    if (typeof value === "object") convertTimestamps(value);
    else if (typeof value === "number" && name.endsWith("Timestamp")) object[name] = new Date(Math.round(value * 1000));
  }
  return object;
}

class Fake {
  readonly calls: Call[] = [];
  readonly #functions = new Map<string, string>();
  readonly #cancelled = new Set<string>();
  readonly #results: Map<string, unknown>;

  constructor(results: Record<string, unknown>) {
    this.#results = new Map(Object.entries(results));
  }

  record(call: Call): unknown {
    const outcome = this.#results.get(call.name) ?? null;
    if (outcome instanceof Error) throw outcome;
    this.calls.push(parseExact(encode(call)));
    return outcome;
  }

  enqueue(name: string, job: Job): string {
    this.record({ method: "enqueue", name, ...job });
    const execution = `fake-${this.calls.length}`;
    this.#functions.set(execution, name);
    return execution;
  }

  async *map(name: string, jobs: AsyncIterable<Job>): AsyncGenerator<unknown> {
    for await (const job of jobs) yield Promise.try(() => this.result(this.enqueue(name, job))).catch(asOutcome);
  }

  result(execution: string): unknown {
    const name = this.#function(execution);
    if (!this.#cancelled.has(execution)) return this.#results.get(name) ?? null;
    throw new HearthError(`execution ${execution} has status cancelled`, "cancelled", { mayHaveRun: true });
  }

  status(execution: string): Status {
    this.#function(execution);
    return toStatus({ status: this.#cancelled.has(execution) ? "cancelled" : "succeeded", attemptsMade: 1 });
  }

  cancel(execution: string): Status {
    this.record({ method: "cancel", name: this.#function(execution), payload: execution });
    this.#cancelled.add(execution);
    return this.status(execution);
  }

  #function(execution: string): string {
    const name = this.#functions.get(execution);
    if (name === undefined) throw new HearthError(`there is no execution ${execution}`, "not_found", { status: 404 });
    return name;
  }
}

let activeFake: Fake | undefined;

/**
 * Runs `action`, and returns the calls that all clients made meanwhile, without sending them. `results` maps a name to its result,
 * or to an error to throw.
 */
export async function fake(action: () => unknown, results: Record<string, unknown> = {}): Promise<Call[]> {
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
export function createContext(fields: Partial<Context> = {}): Context {
  return newContext(fields);
}

function newContext(fields: Partial<Context>, writer?: ProgressWriter): Context {
  const progress = (value: unknown) => {
    const body = encode(value);
    const bytes = Buffer.byteLength(body);
    if (bytes > PROGRESS_BYTES_MAX) throw new RangeError(`the progress has ${bytes} bytes of JSON, expected at most ${PROGRESS_BYTES_MAX}`);
    context.lastProgress = value;
    writer?.update(body);
  };
  const context: Context = { id: "", headers: {}, progress, ...fields, signal: fields.signal ?? new AbortController().signal };
  return context;
}

/** Serves a handler, or the one that has this function's name. After SIGTERM, it resolves once running handlers have finished. */
export async function serve(handlers: Handler | Record<string, Handler>): Promise<void> {
  const runner = new Runner(typeof handlers === "function" ? handlers : select(handlers));
  for (const stream of [process.stdout, process.stderr]) MarkedStream.install(stream);
  const running = new Set<Promise<unknown>>();
  // With a keep-alive timeout, the server could close an idle connection just as the next invocation arrives.
  const server = http.createServer({ keepAliveTimeout: 0 }, (request, response) => {
    const responding = runner.respond(request, response).then(({ status, body, headers }) => {
      if (!server.listening) response.setHeader("connection", "close");
      response.writeHead(status, { "content-type": "application/json", "content-length": Buffer.byteLength(body), ...headers }).end(body);
      running.delete(responding);
    });
    running.add(responding);
  });
  const signalled = new Promise<void>((resolve) => {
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

function select(handlers: Record<string, Handler>): Handler {
  const name = process.env["HEARTH_FUNCTION"] ?? "";
  const byName = new Map(Object.entries(handlers));
  const handler = byName.get(name);
  if (handler) return handler;
  throw new Error(`HEARTH_FUNCTION is ${inspect(name)}, expected the name of a handler: ${[...byName.keys()].join(", ")}`);
}

interface Outcome {
  status: number;
  body: string | Uint8Array;
  headers?: object;
}

/** Runs the handler for each call, and stops a run when the node asks for it. */
class Runner {
  readonly #handler: Handler;
  readonly #stoppable = new Map<string, AbortController>();
  #marksOutput = false;

  constructor(handler: Handler) {
    this.#handler = handler;
  }

  async respond(request: http.IncomingMessage, response: http.ServerResponse): Promise<Outcome> {
    // Other methods are health checks.
    if (request.method !== "POST") return { status: request.method === "GET" ? 200 : 501, body: "{}" };
    const { "x-hearth-stop-token": token, "x-hearth-stop-reason": reason, "x-hearth-invocation": invocation } = request.headers;
    if (reason) {
      const name = reason === "timeout" ? "TimeoutError" : "AbortError";
      this.#stoppable.get(`${token}`)?.abort(new DOMException(`the node stopped this run: ${reason}`, name));
      return { status: 204, body: "" };
    }
    const controller = new AbortController();
    if (token) {
      // Older nodes would not remove the marks. A node that sends a stop token does.
      this.#marksOutput = true;
      this.#stoppable.set(`${token}`, controller);
      // This tells the node that it can stop the run with a request, instead of replacing the instance.
      response.writeInformation(102, { "x-hearth-stoppable": "true" });
    }
    const output = this.#marksOutput && invocation ? new Output(`${invocation}`) : undefined;
    try {
      return await currentOutput.run(output, () => this.#run(request, controller.signal));
    } finally {
      this.#stoppable.delete(`${token}`);
      output?.close();
    }
  }

  async #run(request: http.IncomingMessage, signal: AbortSignal): Promise<Outcome> {
    let writer: ProgressWriter | undefined;
    try {
      const fields = toContextFields(request.headers);
      // Only jobs have a place for progress.
      if (fields.attempt) writer = new ProgressWriter(fields.id, fields.attempt);
      const payload = parsePayload(request.headers, await buffer(request));
      return encodeResult(await trace(request.headers, () => this.#handler(payload, newContext({ ...fields, signal }, writer))));
    } catch (error: any) {
      const body = JSON.stringify({ error: error instanceof Error ? `${error.name}: ${error.message}` : inspect(error) });
      if (signal.aborted && (error === signal.reason || error?.cause === signal.reason)) return { status: 499, body };
      const delayMs = error?.[DELAY_MS];
      if (delayMs !== undefined) return { status: 503, body, headers: { "retry-after": Math.max(0, Math.ceil(delayMs / 1000)) } };
      console.error(error);
      return { status: error?.[PERMANENT] ? 422 : 500, body };
    } finally {
      await writer?.close();
    }
  }
}

/** Stores the newest progress of a job in the background, at most once a second. */
class ProgressWriter {
  readonly #execution: string;
  readonly #attempt: number;
  #unsent: string | undefined;
  #writing: Promise<void> | undefined;
  #endPause: (() => void) | undefined;
  #isClosed = false;

  constructor(execution: string, attempt: number) {
    this.#execution = execution;
    this.#attempt = attempt;
  }

  update(body: string): void {
    if (this.#isClosed) return;
    this.#unsent = body;
    this.#writing ??= this.#write();
  }

  /** Stores the last value without a pause, so that the next attempt receives it. */
  async close(): Promise<void> {
    this.#isClosed = true;
    this.#endPause?.();
    await this.#writing;
  }

  async #write(): Promise<void> {
    while (this.#unsent !== undefined) {
      const body = this.#unsent;
      const isLast = this.#isClosed;
      this.#unsent = undefined;
      if (!(await this.#store(body)) && !isLast) this.#unsent ??= body;
      if (this.#isClosed) continue;
      const { promise, resolve } = Promise.withResolvers<void>();
      const timer = setTimeout(resolve, 1000);
      this.#endPause = resolve;
      await promise;
      clearTimeout(timer);
    }
    this.#writing = undefined;
  }

  /** Returns false after a temporary failure. The timeout is short, because a handler that was stopped has 5 s to respond. */
  async #store(body: string): Promise<boolean> {
    const api = new Api({});
    try {
      await api.request("PUT", `${api.execution(this.#execution)}/progress?attempt=${this.#attempt}`, body, after(2000), {
        isIdempotent: true,
      });
      return true;
    } catch (error: any) {
      // After 409, the attempt is over.
      if (error.status !== 409) console.warn(`hearth: cannot store the progress of job ${this.#execution}: ${error.message}`);
      return error.code === "not_configured" || (error.status >= 400 && error.status < 429);
    }
  }
}

const currentOutput = new AsyncLocalStorage<Output | undefined>();

/** The mark for the lines of one call, and the lines that it has not finished yet. */
class Output {
  readonly mark: string;
  readonly unfinished = new Map<MarkedStream, string>();
  isOpen = true;

  constructor(invocation: string) {
    this.mark = `\x1b_hearth:${invocation}\x1b\\`;
  }

  close(): void {
    // A task that outlives its call no longer belongs to it.
    this.isOpen = false;
    for (const [stream, rest] of this.unfinished) if (rest) stream.writeLines(this.mark, [rest]);
  }
}

/** Replaces the `write` method of a stream, so that the node can tell apart the lines of concurrent calls. */
class MarkedStream {
  static readonly #installed = new Set<NodeJS.WriteStream>();
  readonly #write: (...args: any[]) => boolean;
  #isMidLine = false;

  static install(stream: NodeJS.WriteStream): void {
    if (MarkedStream.#installed.has(stream)) return;
    MarkedStream.#installed.add(stream);
    const marked = new MarkedStream(stream);
    stream.write = (chunk: string | Uint8Array, ...options: any[]) => marked.#intercept(chunk, options);
  }

  constructor(stream: NodeJS.WriteStream) {
    this.#write = stream.write.bind(stream);
  }

  /** The lines have one character for each byte, because a chunk can end within a character. */
  writeLines(mark: string, lines: string[], callback?: unknown): boolean {
    // A mark counts only at the start of a line.
    const start = this.#isMidLine && lines.length > 0 ? "\n" : "";
    if (start) this.#isMidLine = false;
    return this.#write(start + lines.map((line) => `${mark}${line}\n`).join(""), "latin1", callback);
  }

  #intercept(chunk: string | Uint8Array, options: any[]): boolean {
    const output = currentOutput.getStore();
    if (!output?.isOpen) {
      if (chunk.length > 0) this.#isMidLine = chunk.at(-1) !== "\n" && chunk.at(-1) !== 10;
      return this.#write(chunk, ...options);
    }
    const encoding = options.find((option): option is BufferEncoding => typeof option === "string");
    const callback = options.find((option) => typeof option === "function");
    const bytes = typeof chunk === "string" ? Buffer.from(chunk, encoding) : Buffer.from(chunk);
    const lines = ((output.unfinished.get(this) ?? "") + bytes.toString("latin1")).split("\n");
    output.unfinished.set(this, lines.at(-1)!.length > LINE_BYTES_MAX ? "" : lines.pop()!);
    return this.writeLines(output.mark, lines, callback);
  }
}

function encodeResult(value: unknown): Outcome {
  if (value instanceof Uint8Array) return { status: 200, body: value, headers: { "content-type": BYTES_TYPE } };
  try {
    return { status: 200, body: encode(value) };
  } catch (error) {
    // Another attempt would repeat the handler's side effects, and fail in the same way.
    throw new PermanentError(`the handler's result is not JSON: ${error}`);
  }
}

function parsePayload(headers: http.IncomingHttpHeaders, body: Buffer): unknown {
  const mediaType = (headers["content-type"] ?? "application/json").replace(/;.*/, "").trim().toLowerCase();
  try {
    if (["gzip", "deflate"].includes(headers["content-encoding"] ?? ""))
      body = unzipSync(body, { maxOutputLength: DECOMPRESSED_BYTES_MAX });
    if (isJson(mediaType)) return parseExact(body.toString() || "null");
    return mediaType.startsWith("text/") ? body.toString() : body;
  } catch (error) {
    throw new PermanentError(`the payload is not valid ${mediaType}: ${error}`);
  }
}

function toContextFields(headers: http.IncomingHttpHeaders) {
  const read = (name: string) => unescape(String(headers[name] ?? ""));
  const context: Omit<Context, "signal" | "progress"> = { id: read("ce-id") || read("x-hearth-invocation"), headers };
  const group = read("x-hearth-group") || read("ce-partitionkey");
  if (group) context.group = group;
  if (read("x-hearth-attempt")) context.attempt = Number(read("x-hearth-attempt"));
  if (read("x-hearth-timeout-ms")) context.deadline = Date.now() + Number(read("x-hearth-timeout-ms"));
  if (read("ce-type") && read("ce-type") !== "hearth.invocation") context.eventType = read("ce-type");
  if (read("x-hearth-progress")) context.lastProgress = parseExact(Buffer.from(read("x-hearth-progress"), "base64").toString());
  return context;
}
