// The program that serve.test.js starts. The payload selects the handler's behaviour.

import { text } from "node:stream/consumers";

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
      return 1n;
    case "hold":
      console.log("running");
      return text(process.stdin);
    case "context":
      return context;
    case "no result":
      return;
  }
  return payload;
}

await hearth.serve({ other: () => "the wrong handler", "run-one": run });
console.log("stopped");
