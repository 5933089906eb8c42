"""A workflow: charges an order, waits for an approval, and ships it."""

import uuid
from typing import Any

import hearth
from aws_durable_execution_sdk_python import DurableContext, durable_execution
from aws_durable_execution_sdk_python.config import CallbackConfig, Duration


def workflow(event: dict[str, Any], context: DurableContext) -> dict[str, str]:
    """Runs from here after each wait or crash. A step that has a stored result returns it, and does not run again."""
    # An invocation sends its payload alone; an event or a schedule has it in "data".
    order = event.get("data", event)["order"]
    receipt = context.step(lambda _: charge(order), name="charge")

    approval = context.create_callback("approval", CallbackConfig(timeout=Duration.from_days(7)))
    context.step(lambda _: ask(order, approval.callback_id), name="ask")
    # No instance runs during this wait.
    approver = approval.result()

    parcel = context.step(lambda _: ship(order), name="ship")
    return {"receipt": receipt, "approver": approver, "parcel": parcel}


def charge(order: str) -> str:
    print(f"charging {order}")
    return f"receipt-{uuid.uuid4().hex[:8]}"


def ask(order: str, callback_id: str) -> None:
    print(f"approve {order} with: hearth execution complete {callback_id} --result NAME")


def ship(order: str) -> str:
    print(f"shipping {order}")
    return f"parcel-{order}"


# The options make the SDK store its steps with plain HTTP requests, which is faster than its own client.
handler = durable_execution(workflow, **hearth.durable_options())
