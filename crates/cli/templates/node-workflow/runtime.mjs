// Gets invocations from the node over AWS Lambda's Runtime API, and calls the handler of main.mjs, or of the module in the argument.
// AWS's client, aws-lambda-ric, does the same, but needs a compiler to install.
import { Agent, request } from "node:http";
import { text } from "node:stream/consumers";

if (parseInt(process.versions.node) < 22) {
  console.error(`this is Node.js ${process.versions.node}, but AWS's durable execution SDK needs 22 or later`);
  process.exit(1);
}

const { handler } = await import(process.argv[2] ?? "./main.mjs");
const agent = new Agent({ keepAlive: true });

/**
 * Unlike fetch, this has no time limit: the next invocation may come after hours.
 *
 * @param {string} path
 * @param {string} [body]
 */
async function call(path, body) {
  const url = `http://${process.env.AWS_LAMBDA_RUNTIME_API}/2018-06-01/runtime/invocation/${path}`;
  const method = body === undefined ? "GET" : "POST";
  /** @type {import("node:http").IncomingMessage} */
  const response = await new Promise((resolve, reject) => request(url, { method, agent }, resolve).on("error", reject).end(body));
  return { status: response.statusCode, headers: response.headers, body: await text(response) };
}

for (;;) {
  const { status, headers, body } = await call("next");
  if (status !== 200) throw new Error(`the Runtime API returned ${status}: ${body}`);
  const id = headers["lambda-runtime-aws-request-id"];
  const context = {
    awsRequestId: id,
    functionName: process.env.AWS_LAMBDA_FUNCTION_NAME,
    functionVersion: process.env.AWS_LAMBDA_FUNCTION_VERSION,
    invokedFunctionArn: headers["lambda-runtime-invoked-function-arn"],
    getRemainingTimeInMillis: () => Number(headers["lambda-runtime-deadline-ms"]) - Date.now(),
  };
  try {
    await call(`${id}/response`, JSON.stringify((await handler(JSON.parse(body), context)) ?? null));
  } catch (thrown) {
    console.error(thrown);
    const error = thrown instanceof Error ? thrown : new Error(String(thrown));
    await call(`${id}/error`, JSON.stringify({ errorType: error.name, errorMessage: error.message }));
  }
}
