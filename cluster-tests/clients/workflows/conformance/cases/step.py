"""Steps and their retries."""

from aws_durable_execution_sdk_python.config import Duration, JitterStrategy, StepConfig, StepSemantics
from aws_durable_execution_sdk_python.retries import RetryStrategyConfig, create_retry_strategy

from .common import Codec, TransientError, attempts, caught, crash, failing_step, flaky_step, step, then_wait


def strategy(seconds, **options):
    return create_retry_strategy(RetryStrategyConfig(initial_delay=Duration(seconds), jitter_strategy=JitterStrategy.NONE, **options))


def logged_greeting(ctx, name):
    def greet(run):
        run.logger.info("Greeting step started for: %s", name)
        greeting = f"Hello, {name}!"
        run.logger.info("Greeting step completed with: %s", greeting)
        return greeting

    return ctx.step(greet)


def at_most_once(ctx, text, count):
    def crash_first(run):
        run.logger.info(text)
        return crash() if run.attempt == 1 else "succeeded on second attempt"

    return ctx.step(crash_first, "at_most_once_flaky_step", StepConfig(attempts(count), StepSemantics.AT_MOST_ONCE_PER_RETRY))


CASES = {
    "1-1": lambda ctx, name: step(ctx, f"Hello, {name}!"),
    "1-2": lambda ctx, name: step(ctx, f"Hello, {name}!", name="custom_step_name"),
    "1-3": lambda ctx, _: step(ctx, step(ctx, "first") + "_second"),
    "1-4": lambda ctx, user: step(ctx, {"user": user, "count": len(user["tags"])}),
    "1-5": lambda ctx, _: step(ctx, None),
    "1-6": lambda ctx, text: step(ctx, text, config=StepConfig(serdes=Codec(str.upper))),
    "1-7": logged_greeting,
    "1-8": lambda ctx, _: then_wait(ctx, step(ctx, "computed"), 2),
    "1-9": lambda ctx, _: then_wait(ctx, step(ctx, "cached_value")),
    "1-10": lambda ctx, _: then_wait(ctx, caught(lambda: failing_step(ctx))),
    "1-11": lambda ctx, _: flaky_step(ctx, 1, attempts(2)),
    "1-12": lambda ctx, _: failing_step(ctx, 4),
    "1-13": lambda ctx, _: flaky_step(ctx, 2, None),
    "1-14": lambda ctx, _: flaky_step(ctx, 2, strategy(2, backoff_rate=3)),
    "1-15": lambda ctx, _: flaky_step(ctx, 1, strategy(1, retryable_error_types=[TransientError])),
    "1-16": lambda ctx, _: flaky_step(ctx, 1, strategy(1, retryable_error_types=[TimeoutError])),
    "1-17": lambda ctx, text: at_most_once(ctx, text, 1),
    "1-18": lambda ctx, text: at_most_once(ctx, text, 2),
    "1-19": lambda ctx, _: failing_step(ctx),
    "1-20": lambda ctx, _: step(ctx, caught(lambda: failing_step(ctx), "fallback_result")),
}
