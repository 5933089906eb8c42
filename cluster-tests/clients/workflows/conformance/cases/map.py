"""Maps."""

from aws_durable_execution_sdk_python import BatchItemStatus, BatchResult
from aws_durable_execution_sdk_python.concurrency.models import BatchItem
from aws_durable_execution_sdk_python.config import MapConfig, NestingType
from aws_durable_execution_sdk_python.serdes import JsonSerDes

from .common import Codec, completion, fail, step, summary, then_wait


def parse_batch(text):
    values = text.removeprefix("OPSERDE:").split(",")
    return BatchResult.from_items([BatchItem(index, BatchItemStatus.SUCCEEDED, value) for index, value in enumerate(values)])


JOINED = Codec(lambda batch: "OPSERDE:" + ",".join(batch.get_results()), parse_batch)
WRAPPED = Codec(lambda value: f"wrapped:{value}", lambda text: text.removeprefix("wrapped:"))


def run(ctx, items, body, name="map", max_concurrency=1, **config):
    return ctx.map(items, lambda inner, item, *_: body(inner, item), name, MapConfig(max_concurrency, **config))


def results(ctx, items, body, **options):
    return run(ctx, items, body, **options).get_results()


def upper(_, text):
    return text.upper()


def echo(_, text):
    return fail() if text == "fail" else text


def until(ctx, items, **limits):
    return run(ctx, items, echo, completion_config=completion(**limits))


def step_after_wait(ctx, text):
    return step(ctx, then_wait(ctx, text) if text == "r1" else text)


CASES = {
    "9-1": lambda ctx, names: results(ctx, names, lambda inner, name: step(inner, f"Hello, {name}!")),
    "9-2": lambda ctx, numbers: results(ctx, numbers, lambda _, number: 2 * number, name=None),
    "9-3": lambda ctx, numbers: ctx.map(numbers, lambda _, number, index, _all: number + index, config=MapConfig(1)).get_results(),
    "9-4": lambda ctx, items: results(ctx, items, echo),
    "9-5": lambda ctx, _: summary(until(ctx, ["ok", "fail", "ok"], failures=0)),
    "9-6": lambda ctx, _: until(ctx, ["fail", "ok"], failures=0).throw_if_error(),
    "9-7": lambda ctx, _: summary(until(ctx, ["ok"] * 4, successes=2), "status", "failureCount"),
    "9-8": lambda ctx, _: summary(until(ctx, ["ok", "fail", "ok"], failures=1)),
    "9-9": lambda ctx, _: summary(until(ctx, ["fail", "fail", "ok"], failures=1), "status"),
    "9-10": lambda ctx, _: summary(until(ctx, ["fail", "fail", "ok", "ok"], percent=25), "status"),
    "9-11": lambda ctx, _: results(ctx, ["r0", "r1", "r2"], echo, max_concurrency=2),
    "9-12": lambda ctx, _: results(ctx, ["fa", "fb"], step, nesting_type=NestingType.FLAT),
    "9-13": lambda ctx, numbers: results(ctx, numbers, lambda _, number: 10 * number, item_namer=lambda number, _: f"item-{number}"),
    "9-14": lambda ctx, _: results(ctx, ["x", "y"], upper, item_serdes=WRAPPED),
    "9-15": lambda ctx, _: results(ctx, ["r0", "r1"], step_after_wait),
    "9-16": lambda ctx, _: summary(run(ctx, ["x" * 70_000] * 4, echo), "completionReason", "status", "failureCount"),
    "9-17": lambda ctx, _: then_wait(ctx, results(ctx, ["a", "b"], upper)),
    "9-18": lambda ctx, _: then_wait(ctx, summary(until(ctx, ["ok", "fail"], failures=1))),
    "9-19": lambda ctx, _: results(ctx, ["x", "y"], upper, serdes=JOINED, item_serdes=JsonSerDes()),
    "9-20": lambda ctx, _: then_wait(ctx, results(ctx, ["x", "y"], upper, serdes=JOINED, item_serdes=JsonSerDes())),
}
