// The function {{name}}. It responds to the payload "Ada" with {"hello":"Ada"}.

import * as hearth from "./hearth.ts";

/** Returns the result of an invocation. The payload and the result are JSON values. */
export async function answer(payload: unknown, context: hearth.Context) {
  return { hello: payload };
}

if (import.meta.main) await hearth.serve(answer);
