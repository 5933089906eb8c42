"""A durable function whose last step fails if $EDITION is "broken". It waits for a callback first, unless the payload is "urgent"."""

import os

from aws_durable_execution_sdk_python import DurableContext, StepContext, durable_execution
from aws_durable_execution_sdk_python.config import StepConfig
from aws_durable_execution_sdk_python.retries import RetryDecision

ONCE = StepConfig(retry_strategy=lambda _error, _attempts: RetryDecision.no_retry())


@durable_execution
def handler(kind: str, context: DurableContext) -> str:
    edition = os.environ["EDITION"]

    def ship(_step: StepContext) -> str:
        if edition == "broken":
            raise ValueError("no carrier")
        return f"shipped by {edition}"

    reserved: str = context.step(lambda _step: f"reserved by {edition}", "reserve")
    if kind != "urgent":
        context.create_callback("approval").result()
    return f"{reserved}, {context.step(ship, 'ship', ONCE)}"
