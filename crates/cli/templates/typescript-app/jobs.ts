// The background jobs. A job can run more than once, so make its effects safe to repeat.

import * as hearth from "./hearth.ts";
import type { Expense } from "./web.ts";

export async function receipt(expense: Expense, context: hearth.Context) {
  // Other errors cause another attempt.
  if (expense.cents <= 0) throw new hearth.PermanentError("the amount must be positive");
  console.log(`sending the receipt for ${expense.id}, attempt ${context.attempt}`);
  return `receipt-${expense.id}`;
}

export async function report() {
  console.log("sending the nightly report");
}

if (import.meta.main) await hearth.serve({ receipt, report });
