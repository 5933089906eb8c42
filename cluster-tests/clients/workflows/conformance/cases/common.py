"""What the handlers share."""

import os
from contextlib import suppress

from aws_durable_execution_sdk_python import DurableOperationError
from aws_durable_execution_sdk_python.config import CompletionConfig, Duration, StepConfig
from aws_durable_execution_sdk_python.retries import RetryDecision
from aws_durable_execution_sdk_python.serdes import SerDes


class TransientError(Exception):
    pass


class Codec(SerDes):
    """A serializer made of two functions."""

    def __init__(self, encode=str, decode=str):
        self.encode, self.decode = encode, decode

    def serialize(self, value, _context):
        return self.encode(value)

    def deserialize(self, data, _context):
        return self.decode(data)


def fail(*_):
    raise TransientError("failed on purpose")


def crash():
    os._exit(1)


def attempts(count):
    """A retry strategy with pauses of one second."""
    return lambda _error, made: RetryDecision(made < count, Duration(1))


def step(ctx, result, **options):
    return ctx.step(lambda _: result, **options)


def failing_step(ctx, count=1):
    return ctx.step(fail, config=StepConfig(attempts(count)))


def flaky_step(ctx, failures, strategy, result="Operation succeeded"):
    return ctx.step(lambda run: fail() if run.attempt <= failures else result, config=StepConfig(strategy))


def then_wait(ctx, result, seconds=1):
    """Forces a replay before the result is returned."""
    ctx.wait(Duration(seconds))
    return result


def caught(operation, fallback="recovered"):
    with suppress(DurableOperationError):
        return operation()
    return fallback


def completion(successes=None, failures=None, percent=None):
    return CompletionConfig(min_successful=successes, tolerated_failure_count=failures, tolerated_failure_percentage=percent)


def summary(batch, *without):
    """The outcome of a map or parallel, without the named fields."""
    fields = {
        "completionReason": batch.completion_reason.value,
        "status": batch.status.value,
        "successCount": batch.success_count,
        "failureCount": batch.failure_count,
        "totalCount": batch.total_count,
    }
    return {name: value for name, value in fields.items() if name not in without}
