"""The background jobs. A job can run more than once, so make its effects safe to repeat."""

from typing import Any

import hearth


def receipt(expense: dict[str, Any], context: hearth.Context) -> str:
    # Other exceptions cause another attempt.
    if expense["cents"] <= 0:
        raise hearth.PermanentError("the amount must be positive")
    print(f"sending the receipt for {expense['id']}, attempt {context.attempt}")
    return f"receipt-{expense['id']}"


def report(payload: Any, context: hearth.Context) -> None:
    print("sending the nightly report")


if __name__ == "__main__":
    hearth.serve({"receipt": receipt, "report": report})
