"""The Python functions that run.py registers: one for all cases, and the target of their calls."""

import os

import hearth
from aws_durable_execution_sdk_python import durable_execution
from cases import CASES
from cases.common import fail, then_wait

CLIENT = hearth.durable_options()["boto3_client"] if os.environ["TRANSPORT"] == "direct" else None


@durable_execution(boto3_client=CLIENT)
def handler(event, ctx):
    """Runs the case whose id begins the execution's name."""
    name = ctx.execution_context.durable_execution_arn.split("/")[-2]
    return CASES[name.partition("_")[0]](ctx, event)


@durable_execution(boto3_client=CLIENT)
def target(event, ctx):
    """Takes a second, since the cases expect the caller's invocation to end before the call does."""
    then_wait(ctx, None)
    return fail() if event == "fail" else event
