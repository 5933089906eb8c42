import assert from "node:assert/strict";
import { test } from "node:test";

import { createContext } from "./hearth.ts";
import { answer } from "./main.ts";

test("returns a greeting", async () => {
  assert.deepEqual(await answer("Ada", createContext()), { hello: "Ada" });
});
