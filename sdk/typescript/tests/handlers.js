// The program that serve.test.js starts. The payload selects the handler's behaviour.

import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

import * as hearth from "../hearth.js";
import * as secondCopy from "../hearth.js?copy";

async function run(payload, context) {
  switch (payload) {
    case "permanent":
      throw new secondCopy.PermanentError("no such order");
    case "later":
      throw new secondCopy.RetryAfter(1500);
    case "nothing":
      throw undefined;
    case "odd error":
      throw Object.assign(Object.create(null), { size: 1n });
    case "odd result":
      return globalThis;
    case "bytes":
      return Buffer.from("abc");
    case "progress":
      for (let done = context.lastProgress ?? 0; done < 1000; done++) context.progress(done + 1);
      throw new Error("after the progress");
    case "log":
      for (const byte of Buffer.from("one line é\nunfinished")) await new Promise((done) => process.stdout.write(Buffer.of(byte), done));
      return console.error("two\nlines");
    case "until stopped":
      return sleep(60_000, null, { signal: context.signal });
    case "hold":
      console.log("running");
      return text(process.stdin);
    case "context":
      return context;
    case "no result":
      return;
  }
  return Buffer.isBuffer(payload) ? [...payload] : payload;
}

await hearth.serve({ other: () => "the wrong handler", "run-one": run });
console.log("stopped");
