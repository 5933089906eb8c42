"""The checkout, a workflow: charges an order, waits for its approval, and ships it. Without an approval, it refunds the charge."""

from typing import Any

from aws_durable_execution_sdk_python import CallbackError, DurableContext, durable_execution
from aws_durable_execution_sdk_python.config import CallbackConfig, Duration


def checkout(event: dict[str, Any], context: DurableContext) -> str:
    order, cents = event["order"], event["cents"]
    if cents == 0:
        return "empty"
    context.step(lambda _: print(f"charged {cents} cents for {order}"), name="charge")

    approval = context.create_callback("approval", CallbackConfig(timeout=Duration.from_days(3)))
    context.step(lambda _: print(f"approve {order} with: hearth execution complete {approval.callback_id}"), name="ask")
    try:
        approval.result()
    except CallbackError:
        context.step(lambda _: print(f"refunded {cents} cents for {order}"), name="refund")
        return "refunded"

    context.step(lambda _: print(f"shipped {order}"), name="ship")
    return "shipped"


handler = durable_execution(checkout)
