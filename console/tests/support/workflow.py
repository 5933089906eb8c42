"""The durable function of the tests: a step that fails once, then a callback. Its payload is in every text."""

from aws_durable_execution_sdk_python import DurableContext, StepContext, durable_execution
from aws_durable_execution_sdk_python.config import Duration, StepConfig
from aws_durable_execution_sdk_python.retries import RetryDecision

RETRY = StepConfig(retry_strategy=lambda _error, _attempts: RetryDecision.retry(Duration.from_seconds(1)))


@durable_execution
def handler(text: str, context: DurableContext) -> object:
    def charge(step: StepContext) -> str:
        print(f"charging, attempt {step.attempt}", flush=True)
        if step.attempt == 1:
            raise ValueError(f"declined {text}")
        return f"receipt {text}"

    context.run_in_child_context(lambda child: child.step(charge, "charge", RETRY), "payment")
    return context.create_callback(f"approval {text}").result()
