"""Parallel branches."""

import json

from aws_durable_execution_sdk_python.config import NestingType, ParallelBranch, ParallelConfig

from .common import Codec, completion, fail, step, summary, then_wait

WRAPPED = Codec(lambda value: json.dumps({"wrapped": value}), lambda text: json.loads(text)["wrapped"])


def run(ctx, branches, name="parallel", max_concurrency=1, **config):
    return ctx.parallel(branches, name, ParallelConfig(max_concurrency, **config))


def results(ctx, branches, **options):
    return run(ctx, branches, **options).get_results()


def returning(*values):
    return [lambda _, value=value: value for value in values]


def steps(*values):
    return [lambda branch, value=value: step(branch, value) for value in values]


def ok(_):
    return "ok"


def until(ctx, branches, **limits):
    return run(ctx, branches, completion_config=completion(**limits))


def accessors(ctx, _):
    batch = until(ctx, [ok, fail, ok], failures=1)
    return {
        "hasFailure": batch.has_failure,
        "successCount": len(batch.succeeded()),
        "failureCount": len(batch.failed()),
        "errorCount": len(batch.get_errors()),
    }


CASES = {
    "8-1": lambda ctx, _: results(ctx, steps("task-1", "task-2")),
    "8-2": lambda ctx, _: results(ctx, returning("alpha", "beta"), name=None),
    "8-3": lambda ctx, _: results(ctx, [ParallelBranch(lambda _: "one", "first"), ParallelBranch(lambda _: "two", "second")]),
    "8-4": lambda ctx, _: results(ctx, returning("hello", 42, {"k": "v"})),
    "8-5": lambda ctx, _: results(ctx, []),
    "8-6": lambda ctx, _: summary(until(ctx, [ok, fail, ok], failures=0)),
    "8-7": lambda ctx, _: until(ctx, [fail, ok], failures=0).throw_if_error(),
    "8-8": lambda ctx, _: summary(until(ctx, [ok] * 4, successes=2), "status", "failureCount"),
    "8-9": lambda ctx, _: summary(until(ctx, [ok, fail, ok], failures=1)),
    "8-10": lambda ctx, _: summary(until(ctx, [fail, fail, ok], failures=1), "status"),
    "8-11": lambda ctx, _: results(ctx, returning("r0", "r1", "r2"), max_concurrency=2),
    "8-12": lambda ctx, _: results(ctx, steps("fa", "fb"), nesting_type=NestingType.FLAT),
    "8-13": lambda ctx, _: summary(until(ctx, [fail, fail, ok, ok], percent=25), "status"),
    "8-14": lambda ctx, _: results(ctx, [*steps("b0"), lambda branch: then_wait(branch, "b1", 2)]),
    "8-15": lambda ctx, _: results(ctx, returning("x", "y"), item_serdes=WRAPPED),
    "8-16": lambda ctx, _: summary(until(ctx, [fail] * 3, failures=3)),
    "8-17": lambda ctx, _: summary(until(ctx, [ok, fail, ok], successes=3)),
    "8-18": lambda ctx, _: summary(until(ctx, [fail, fail, ok, ok], successes=3, failures=1), "status"),
    "8-19": lambda ctx, _: results(ctx, [ok, ok], max_concurrency=0),
    "8-20": accessors,
    "8-21": lambda ctx, _: results(ctx, [lambda branch: results(branch, steps("i1", "i2"), name="inner")]),
    "8-22": lambda ctx, _: summary(until(ctx, [fail, ok, ok, ok], percent=25)),
}
