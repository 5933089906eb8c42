"""A workflow that waits for a decision about an expense, and pays it if it is approved."""

from typing import Any

import hearth
from aws_durable_execution_sdk_python import DurableContext, durable_execution
from aws_durable_execution_sdk_python.config import CallbackConfig, Duration


def approval(expense: dict[str, Any], context: DurableContext) -> str:
    """Runs from here after each wait or crash, so side effects belong in steps, whose results are stored."""
    decision = context.create_callback("decision", CallbackConfig(timeout=Duration.from_days(3)))
    # No instance runs during this wait.
    if decision.result() != "approved":
        return "rejected"
    context.step(lambda _: print(f"paying {expense['cents']} cents for {expense['id']}"), name="pay")
    return "paid"


# The options make the SDK store its steps with plain HTTP requests, which is faster than its own client.
handler = durable_execution(approval, **hearth.durable_options())
