"""The handlers of the suite's cases, a module for each kind. A handler takes the durable context and the input."""

from . import callback, child, invoke, map, parallel, step, wait, wait_for_callback, wait_for_condition

KINDS = [step, wait, child, callback, invoke, wait_for_condition, wait_for_callback, parallel, map]
CASES = {case: handler for kind in KINDS for case, handler in kind.CASES.items()}
