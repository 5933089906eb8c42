"""Hearth's library for Python 3.10 and later: calls functions, queues jobs, emits events and serves handlers.

This file is the whole library. To update it, run `hearth sdk python > hearth.py`.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import http.client
import inspect
import json
import logging
import os
import random
import re
import signal
import socketserver
import threading
import time
import traceback
import zlib
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import datetime, timezone
from http.server import BaseHTTPRequestHandler
from math import ceil
from pathlib import Path
from typing import Any, Concatenate, ParamSpec, TypeVar
from urllib.parse import quote, unquote, urlencode, urlsplit

_ATTEMPTS = 5
_BATCH_LEN_MAX = 1000
_DECOMPRESSED_BYTES_MAX = 64 << 20
# Default timeouts in seconds: for requests that only store something, and for those that wait for a function.
_SHORT = 60.0
_LONG = 900.0
_FINAL_STATUSES = ("succeeded", "failed", "cancelled", "expired")
# The AWS_ENDPOINT_URL_LAMBDA that a node gives a workflow. The key in its path replaces a signature.
_INSTANCE_ENDPOINT = r"http://([^/]+)(/lambda/[0-9a-f]{64})"

_log = logging.getLogger("hearth")
_trace: ContextVar[Mapping[str, str] | None] = ContextVar("hearth.trace", default=None)


class Error(Exception):
    """A call failed. Unless `may_have_run` is set, nothing ran or was stored, so it is safe to repeat the call."""

    def __init__(self, message: str, code: str = "", status: int | None = None, may_have_run: bool = False, retry_after: float = 0):
        super().__init__(message)
        self.code = code
        self.status = status
        self.may_have_run = may_have_run
        self.retry_after = retry_after


class BatchError(Error):
    """A batch was not fully accepted. `accepted` maps the indexes of jobs to execution IDs, and `rejected` to errors."""

    def __init__(self, accepted: dict[int, str], rejected: dict[int, Error]):
        index, first = next(iter(rejected.items()))
        message = f"{len(accepted)} of {len(accepted) + len(rejected)} jobs were accepted; job {index}: {first}"
        may_have_run = bool(accepted) or any(error.may_have_run for error in rejected.values())
        super().__init__(message, first.code, first.status, may_have_run, first.retry_after)
        self.accepted = accepted
        self.rejected = rejected

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.accepted, self.rejected)


class PermanentError(Exception):
    """Raise this in a handler to fail without further attempts."""


class RetryAfter(Exception):
    """Raise this in a handler to fail this attempt, and delay the next one by at least `seconds`."""

    def __init__(self, seconds: float, message: str = "the handler asked for a delay"):
        super().__init__(message)
        self.seconds = max(0, ceil(seconds))


@dataclass(frozen=True)
class Job:
    """An item of `enqueue_many`. The options are those of `enqueue`."""

    payload: Any = None
    key: str | None = None
    group: str | None = None
    delay: float | None = None


@dataclass(frozen=True)
class Context:
    """Describes the invocation that a handler is running. Tests can create one with only the fields that they need."""

    id: str = ""  # The ID of the job or event, which is the same for all of its attempts.
    attempt: int | None = None  # Counts from 1. Only jobs have it.
    group: str | None = None
    deadline: float | None = None  # When the node stops waiting, comparable with time.time().
    event_type: str | None = None
    headers: Mapping[str, str] = field(default_factory=dict)  # The names are in lower case.


@dataclass(frozen=True)
class Call:
    """A call that `fake` recorded. `name` is the function or the event type."""

    method: str
    name: str
    payload: Any = None
    key: str | None = None
    group: str | None = None
    delay: float | None = None
    callback: str | None = None


class AsyncClient:
    """Calls a node. Without `url`, it finds the node, the token and the space in the environment."""

    def __init__(self, url: str | None = None, *, events_url: str | None = None, token: str | None = None, space: str | None = None):
        self._url, self._events_url, self._token, self._space = url, events_url, token, space

    async def invoke(self, function: str, payload: Any = None, *, timeout: float = _LONG) -> Any:
        """Runs a function and returns its result."""
        if _fake:
            return _fake.record(Call("invoke", function, _copy(payload)))
        body = _encode({"function_name": function, "payload": payload})
        reply = await self._request("/invoke", body, _after(timeout), is_invocation=True)
        return _decode(reply, "result")

    async def enqueue(
        self,
        function: str,
        payload: Any = None,
        *,
        key: str | None = None,
        group: str | None = None,
        delay: float | None = None,
        timeout: float = _SHORT,
    ) -> str:
        """Queues a job or starts a workflow, and returns its ID. Calls with the same idempotency `key` share one execution."""
        job = Job(payload, key, group, delay)
        body = _encode({"function_name": function, "async": True, **_item(job)})
        if _fake:
            return _fake.enqueue(function, job)
        return _execution_id(await self._request("/invoke", body, _after(timeout), is_idempotent=key is not None))

    async def enqueue_many(self, function: str, jobs: Iterable[Job], *, timeout: float = _SHORT) -> list[str]:
        """Queues jobs and returns their IDs in order. Raises BatchError unless all were accepted. `timeout` is per 1,000 jobs."""
        jobs = list(jobs)
        chunks = [jobs[start : start + _BATCH_LEN_MAX] for start in range(0, len(jobs), _BATCH_LEN_MAX)]
        # Encode everything first, so that an invalid job cannot interrupt a partly sent batch.
        bodies = [_encode({"function_name": function, "items": [_item(job) for job in chunk]}) for chunk in chunks]
        if _fake:
            return [_fake.enqueue(function, job) for job in jobs]
        accepted: dict[int, str] = {}
        rejected: dict[int, Error] = {}
        for chunk, body in zip(chunks, bodies, strict=True):
            start = len(accepted) + len(rejected)
            indexes = range(start, start + len(chunk))
            try:
                # Later jobs must not overtake a rejected job of their group.
                if rejected:
                    raise Error("not sent, because an earlier job was rejected", "not_sent")
                has_keys = all(job.key is not None for job in chunk)
                reply = await self._request("/invoke/batch", body, _after(timeout), is_idempotent=has_keys)
            except Error as error:
                rejected.update(dict.fromkeys(indexes, error))
                continue
            for index, outcome in zip(indexes, reply["results"], strict=True):
                try:
                    accepted[index] = _execution_id(outcome)
                except Error as error:
                    rejected[index] = error
        if rejected:
            raise BatchError(accepted, rejected)
        return list(accepted.values())

    async def emit(
        self, event_type: str, data: Any = None, *, key: str | None = None, group: str | None = None, timeout: float = _SHORT
    ) -> None:
        """Sends an event to its subscribers. Events with the same type and idempotency `key` are queued once."""
        if not re.fullmatch(r"[\w.:/-]+", event_type, re.ASCII) or event_type in ("http", "invoke"):
            raise ValueError(f"the event type is {event_type!r}, expected letters, digits and .-_:/, and not http or invoke")
        headers = {"event": event_type}
        if key is not None:
            # The node removes the quotes, which protect spaces and quotes at the ends of the key.
            headers["idempotency-key"] = f'"{_check_key(key)}"'
        if group is not None:
            headers["ce-partitionkey"] = quote(group, safe="")
        if _fake:
            _fake.record(Call("emit", event_type, _copy(data), key, group))
            return
        await self._request("/", _encode(data), _after(timeout), headers=headers, is_idempotent=key is not None)

    async def result(self, execution: str, *, timeout: float = _LONG) -> Any:
        """Waits for a job or workflow and returns its result. Raises Error if it did not succeed."""
        if _fake:
            return _fake.results.get(_fake.functions[execution])
        deadline = _after(timeout)
        path = f"{self._executions()}/{quote(execution, safe='')}"
        for pause in _pauses(deadline):
            await self._sleep(pause)
            found = await self._request(path, None, max(deadline, _after(1)), is_idempotent=True)
            if found["status"] in _FINAL_STATUSES:
                break
        else:
            raise Error(f"execution {execution} has not finished after {timeout} s", "timeout", may_have_run=True)
        if found["status"] != "succeeded":
            error = found.get("error") or {"code": found["status"], "message": "no reason was recorded"}
            raise Error(f"execution {execution} has status {found['status']}: {error['message']}", error["code"], may_have_run=True)
        if not found.get("result") or found["result"].get("truncated"):
            raise Error(f"execution {execution} succeeded, but its full result is not stored", "result_incomplete", may_have_run=True)
        return _decode(found["result"], "value")

    async def complete_callback(self, workflow: str, key: str, name: str, result: Any = None, *, timeout: float = _SHORT) -> None:
        """Completes the callback `name` of the workflow that was started with `key`. A result that is not a string becomes JSON text."""
        if _fake:
            _fake.record(Call("complete_callback", workflow, _copy(result), key, callback=name))
            return
        body = b"" if result is None else result.encode() if isinstance(result, str) else _encode(result)
        deadline = _after(timeout)
        path = await self._find_callback(workflow, key, name, deadline)
        await self._request(f"{path}/succeed", body, max(deadline, _after(1)), is_idempotent=True)

    async def fail_callback(self, workflow: str, key: str, name: str, message: str, *, timeout: float = _SHORT) -> None:
        """Like `complete_callback`, but the workflow receives an error."""
        if _fake:
            _fake.record(Call("fail_callback", workflow, message, key, callback=name))
            return
        deadline = _after(timeout)
        path = await self._find_callback(workflow, key, name, deadline)
        await self._request(f"{path}/fail", _encode({"ErrorMessage": message}), max(deadline, _after(1)), is_idempotent=True)

    async def _find_callback(self, workflow: str, key: str, name: str, deadline: float) -> str:
        """Returns the path of a callback. Waits if the workflow has not created it yet."""
        base = self._executions()
        query = f"{base}?function={quote(workflow.partition(':')[0], safe='')}&name={_workflow_name(key)}&"
        subject = f"workflow {workflow} with key {key!r}"
        for pause in _pauses(deadline):
            await self._sleep(pause)
            executions = await self._list(query, "executions", deadline)
            if not executions:
                raise Error(f"there is no {subject}", "not_found", 404)
            execution = executions[0]
            try:
                operations = await self._list(f"{base}/{execution['id']}/operations?", "operations", deadline)
            except Error as error:
                # A workflow that waits for its group has no operations yet.
                if error.code != "not_found":
                    raise
                operations = []
            # The SDKs' wait_for_callback gives the name to the callback's parent.
            parents = {item["id"] for item in operations if item.get("subType") == "WaitForCallback" and item.get("name") == name}
            callbacks = [item for item in operations if item.get("callbackId") and not item.get("discarded")]
            named = [item for item in callbacks if item.get("name") == name or item.get("parentId") in parents]
            pending = [item for item in named if item["status"] == "STARTED"]
            if len(pending) > 1:
                raise Error(f"{subject} is waiting for {len(pending)} callbacks named {name!r}", "conflict", 409)
            if named:
                return f"{base}/callbacks/{(pending or named)[-1]['callbackId']}"
            if execution["status"] in _FINAL_STATUSES:
                raise Error(f"{subject} has finished without a callback named {name!r}", "not_found", 404)
        raise Error(f"{subject} has not created a callback named {name!r} in time", "timeout")

    async def _list(self, path: str, name: str, deadline: float) -> list[Any]:
        items: list[Any] = []
        cursor = ""
        deadline = max(deadline, _after(1))
        while True:
            page = await self._request(f"{path}limit=1000{cursor}", None, deadline, is_idempotent=True)
            items += page[name]
            if page.get("next") is None:
                return items
            cursor = f"&after={page['next']}"

    def _settings(self) -> tuple[str | None, str | None, str | None, str | None]:
        """Returns the functions URL, the events URL, the token and the space."""
        if self._url:
            return self._url, self._events_url, self._token, self._space or "default"
        env = os.environ.get
        token, space = self._token or env("HEARTH_TOKEN"), self._space or env("HEARTH_SPACE")
        if url := env("HEARTH_URL"):
            return url, url, token, space
        if not token and (file := env("HEARTH_TOKEN_FILE")):
            token = Path(file).read_text().strip()
        return env("HEARTH_FUNCTIONS_API"), self._events_url or env("HEARTH_EVENTS_API"), token, space or "default"

    def _executions(self) -> str:
        *_, space = self._settings()
        if not space:
            raise Error("HEARTH_SPACE is not set: upgrade the node, or add it to the function's env", "not_configured")
        return f"/v1/spaces/{quote(space, safe='')}/executions"

    async def _request(
        self,
        path: str,
        body: bytes | None,
        deadline: float,
        *,
        headers: Mapping[str, str] | None = None,
        is_idempotent: bool = False,
        is_invocation: bool = False,
    ) -> Any:
        """Sends a POST, or a GET if there is no body, and retries it while that is safe."""
        functions_url, events_url, token, space = self._settings()
        url, variable = (events_url, "HEARTH_EVENTS_API") if path == "/" else (functions_url, "HEARTH_FUNCTIONS_API")
        if not url:
            raise Error(f"no node is configured: outside a function, set {variable}; in tests, use hearth.fake()", "not_configured")
        headers = {"content-type": "application/json", **(_trace.get() or {}), **(headers or {})}
        if token:
            headers["authorization"] = f"Bearer {token}"
        if space and not path.startswith("/v1/"):
            headers["space"] = space
        may_have_run = False
        attempt = 1
        while True:
            try:
                return await self._run(lambda: _send(url.rstrip("/") + path, headers, body, deadline, is_invocation))
            except Error as error:
                is_safe = is_idempotent or not error.may_have_run
                # A later rejection does not undo an earlier attempt.
                may_have_run = error.may_have_run = body is not None and (may_have_run or error.may_have_run)
                pause = max(error.retry_after, 0.1 * 2**attempt) * random.uniform(1, 1.25)
                is_temporary = error.status in (None, 429, 503) or (is_idempotent and error.status in (502, 504))
                if not is_safe or not is_temporary or attempt == _ATTEMPTS or _after(pause) >= deadline:
                    raise
            await self._sleep(pause)
            attempt += 1

    async def _run(self, send: Callable[[], Any]) -> Any:
        # The loop's default executor has few threads, which slow invocations would occupy.
        executor = ThreadPoolExecutor(1)
        try:
            return await asyncio.wrap_future(executor.submit(send))
        finally:
            executor.shutdown(wait=False)

    async def _sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class _BlockingClient(AsyncClient):
    """Its coroutines never suspend, so they run without an event loop."""

    async def _run(self, send: Callable[[], Any]) -> Any:
        return send()

    async def _sleep(self, seconds: float) -> None:
        time.sleep(seconds)


_P = ParamSpec("_P")
_T = TypeVar("_T")


def _blocking(method: Callable[Concatenate[AsyncClient, _P], Coroutine[Any, Any, _T]]) -> Callable[Concatenate[Client, _P], _T]:
    def call(client: Client, /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        try:
            method(client._inner, *args, **kwargs).send(None)
        except StopIteration as stop:
            value: _T = stop.value
            return value
        raise AssertionError("a blocking call was suspended")

    call.__name__, call.__doc__ = method.__name__, method.__doc__
    return call


class Client:
    """Has the methods of AsyncClient as blocking calls. It is safe to share between threads, and across a fork."""

    def __init__(self, url: str | None = None, *, events_url: str | None = None, token: str | None = None, space: str | None = None):
        self._inner = _BlockingClient(url, events_url=events_url, token=token, space=space)

    invoke = _blocking(AsyncClient.invoke)
    enqueue = _blocking(AsyncClient.enqueue)
    enqueue_many = _blocking(AsyncClient.enqueue_many)
    emit = _blocking(AsyncClient.emit)
    result = _blocking(AsyncClient.result)
    complete_callback = _blocking(AsyncClient.complete_callback)
    fail_callback = _blocking(AsyncClient.fail_callback)


aio = AsyncClient()
_client = Client()
invoke = _client.invoke
enqueue = _client.enqueue
enqueue_many = _client.enqueue_many
emit = _client.emit
result = _client.result
complete_callback = _client.complete_callback
fail_callback = _client.fail_callback


@contextmanager
def trace(headers: Mapping[str, str]) -> Iterator[None]:
    """Makes the calls in this block continue the trace of a request with these headers. `serve` does this for its handlers."""
    found = {name.lower(): value for name, value in headers.items() if name.lower() in ("traceparent", "tracestate")}
    previous = _trace.set({name: value for name, value in found.items() if value.isascii() and value.isprintable()})
    try:
        yield
    finally:
        _trace.reset(previous)


def _send(url: str, headers: Mapping[str, str], body: bytes | None, deadline: float, is_invocation: bool) -> Any:
    """Sends one request. It opens a new connection, because a failure on a reused one would not show whether the request arrived."""
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https"):
        raise ValueError(f"the node's URL is {url!r}, expected http:// or https://")
    timeout = deadline - time.monotonic()
    if timeout <= 0:
        raise Error("the timeout expired before the request was sent", "timeout")
    kind = http.client.HTTPSConnection if parts.scheme == "https" else http.client.HTTPConnection
    with closing(kind(parts.netloc, timeout=timeout)) as connection:
        try:
            connection.connect()
        except OSError as error:
            raise Error(f"cannot connect to {parts.netloc}: {error}", "unreachable") from error
        try:
            response = _exchange(connection, parts._replace(scheme="", netloc="").geturl(), headers, body)
            text = response.read().decode(errors="replace")
        except (OSError, http.client.HTTPException) as error:
            code = "timeout" if isinstance(error, TimeoutError) else "interrupted"
            raise Error(f"no response from {parts.netloc}: {error}", code, may_have_run=True) from error
    for warning in response.headers.get_all("x-hearth-warning", []):
        _log.warning("hearth: %s", warning)
    try:
        reply = json.loads(text or "null")
    except ValueError:
        reply = None
    status = response.status
    # Only events and callbacks are confirmed without a body.
    if status < 300 and (isinstance(reply, dict) or (not text and (status == 204 or "event" in headers))):
        return reply
    reason = response.headers.get("x-hearth-error", "")
    code = reason.partition(";")[0] or "unexpected_response"
    # A 503 can follow a write whose outcome is unknown, and a proxy can send one after it has forwarded the request.
    is_refused = (400 <= status < 500) or reason == "overloaded;queue" or (is_invocation and bool(reason) and status == 503)
    is_refused = is_refused or code in ("start_failed", "image_not_found", "unreachable")
    message = reply.get("error") if isinstance(reply, dict) else None
    raise Error(f"{code} ({status}): {message or text.strip()[:500]}", code, status, not is_refused, _retry_after(response))


def _exchange(
    connection: http.client.HTTPConnection, path: str, headers: Mapping[str, str], body: bytes | None
) -> http.client.HTTPResponse:
    try:
        connection.request("GET" if body is None else "POST", path, body, headers)
    except ConnectionError:
        pass  # A node that rejects a large body responds before it has read all of it.
    return connection.getresponse()


def _retry_after(response: http.client.HTTPResponse) -> int:
    delay = response.headers.get("retry-after", "")
    return int(delay) if delay.isdecimal() else 0


def _encode(value: Any) -> bytes:
    return json.dumps(value, allow_nan=False, separators=(",", ":")).encode()


def _copy(value: Any) -> Any:
    return json.loads(_encode(value))


def _decode(reply: Mapping[str, Any], name: str) -> Any:
    return base64.b64decode(reply[name]) if reply.get("encoding") == "base64" else reply.get(name)


def _check_key(key: str) -> str:
    if not isinstance(key, str) or not re.fullmatch(r"[ -~]{1,255}", key):
        raise ValueError(f"the key is {key!r}, expected a string of 1 to 255 printable ASCII characters")
    return key


def _item(job: Job) -> dict[str, Any]:
    options = {"idempotency_key": job.key if job.key is None else _check_key(job.key), "group": job.group, "delay_seconds": job.delay}
    return {"payload": job.payload, **{name: value for name, value in options.items() if value is not None}}


def _execution_id(outcome: Mapping[str, Any]) -> str:
    if error := outcome.get("error"):
        code, status = error["code"], error["status"]
        raise Error(f"{code} ({status}): {error['message']}", code, status, status >= 500, error.get("retry_after_seconds") or 0)
    if outcome.get("status") == "cancelled":
        raise Error(f"the key belongs to execution {outcome['execution']}, which was cancelled; use a new key", "cancelled")
    return str(outcome["execution"])


def _workflow_name(key: str) -> str:
    """Derives a workflow's name from its idempotency key, as the node does."""
    if re.fullmatch(r"[\w-]{1,64}", _check_key(key), re.ASCII):
        return key
    return "key-" + hashlib.sha256(len(key).to_bytes(8, "big") + key.encode()).hexdigest()[:32]


def _after(seconds: float) -> float:
    return time.monotonic() + seconds


def _pauses(deadline: float) -> Iterator[float]:
    """Yields the pause before each poll: none at first, and then up to a second."""
    yield 0
    pause = 0.05
    while (remaining := deadline - time.monotonic()) > 0:
        yield min(pause, remaining)
        pause = min(pause * 1.5, 1)


def durable_options() -> dict[str, Any]:
    """Returns the options for `durable_execution` that make AWS's SDK store its checkpoints with plain HTTP requests.

    These take less CPU time than boto3. Outside a Hearth workflow, such as on AWS, the options are empty and the SDK keeps its own client.
    """
    endpoint = re.fullmatch(_INSTANCE_ENDPOINT, os.environ.get("AWS_ENDPOINT_URL_LAMBDA", ""))
    return {"boto3_client": _DurableClient(endpoint[1], endpoint[2])} if endpoint else {}


class _DurableError(Error):
    @property
    def response(self) -> dict[str, Any]:
        """The fields of botocore's errors, from which the SDK decides whether the invocation or the whole workflow fails."""
        return {"Error": {"Code": self.code, "Message": str(self)}, "ResponseMetadata": {"HTTPStatusCode": self.status}}


class _DurableClient:
    """Implements the two methods of boto3's Lambda client that the SDK calls. Threads can share it."""

    def __init__(self, host: str, prefix: str):
        self._host = host
        self._prefix = prefix
        self._idle: list[http.client.HTTPConnection] = []

    def checkpoint_durable_execution(self, *, DurableExecutionArn: str, **fields: Any) -> Any:
        # The node applies a checkpoint once, however often it arrives with the same client token.
        fields.setdefault("ClientToken", os.urandom(16).hex())
        return self._request(DurableExecutionArn, "checkpoint", _encode(fields))

    def get_durable_execution_state(self, *, DurableExecutionArn: str, **fields: Any) -> Any:
        query = urlencode({name: value for name, value in fields.items() if value is not None}, quote_via=quote)
        return self._request(DurableExecutionArn, f"state?{query}", None)

    def _request(self, arn: str, operation: str, body: bytes | None) -> Any:
        """Sends a POST, or a GET if there is no body. Both are idempotent, so every temporary failure is retried."""
        path = f"{self._prefix}/2025-12-01/durable-executions/{quote(arn, safe='')}/{operation}"
        deadline = _after(_SHORT)
        for attempt in range(1, _ATTEMPTS + 1):
            try:
                return _parse_durable_reply(*self._send(path, body, deadline))
            except _DurableError as error:
                is_temporary = error.status is None or error.status == 429 or not 400 <= error.status < 500
                pause = max(error.retry_after, 0.025 * 2**attempt) * (1 + random.random() / 4)
                if not is_temporary or attempt == _ATTEMPTS or _after(pause) >= deadline:
                    raise
                time.sleep(pause)

    def _send(self, path: str, body: bytes | None, deadline: float) -> tuple[http.client.HTTPResponse, bytes]:
        while (timeout := deadline - time.monotonic()) > 0:
            try:
                connection, is_reused = self._idle.pop(), True
                connection.sock.settimeout(timeout)
            except IndexError:
                connection, is_reused = http.client.HTTPConnection(self._host, timeout=timeout), False
            try:
                if not is_reused:
                    connection.connect()
                response = _exchange(connection, path, {"content-type": "application/json"}, body)
                content = response.read()
            except (OSError, http.client.HTTPException) as error:
                connection.close()
                # The node may have closed all idle connections while the instance was frozen, so these do not count as attempts.
                if is_reused or isinstance(error, TimeoutError):
                    continue
                raise _DurableError(f"no response from {self._host}: {error}", "interrupted", may_have_run=True) from error
            if not response.will_close:
                self._idle.append(connection)
            return response, content
        raise _DurableError(f"no response from {self._host}: the timeout expired", "timeout", may_have_run=True)


def _parse_durable_reply(response: http.client.HTTPResponse, content: bytes) -> Any:
    try:
        reply = json.loads(content, object_hook=_convert_timestamps)
    except ValueError:
        reply = None
    if response.status == 200 and isinstance(reply, dict):
        return reply
    code = response.headers.get("x-amzn-errortype", "unexpected_response")
    message = (reply.get("message") or reply.get("Message")) if isinstance(reply, dict) else None
    message = message or content.decode(errors="replace").strip()[:500]
    raise _DurableError(f"{message} ({response.status} {code})", code, response.status, retry_after=_retry_after(response))


def _convert_timestamps(fields: dict[str, Any]) -> dict[str, Any]:
    """Replaces the API's times in seconds with datetimes. Payloads are strings in this API, so they stay as they are."""
    for name, value in fields.items():
        if name.endswith("Timestamp") and isinstance(value, int | float):
            fields[name] = datetime.fromtimestamp(value, timezone.utc)  # noqa: UP017 (datetime.UTC needs Python 3.11)
    return fields


@dataclass
class _Fake:
    results: Mapping[str, Any]
    calls: list[Call] = field(default_factory=list)
    functions: dict[str, str] = field(default_factory=dict)

    def record(self, call: Call) -> Any:
        outcome = self.results.get(call.name)
        if isinstance(outcome, Exception):
            raise outcome
        self.calls.append(call)
        return outcome

    def enqueue(self, function: str, job: Job) -> str:
        self.record(Call("enqueue", function, _copy(job.payload), job.key, job.group, job.delay))
        execution = f"fake-{len(self.calls)}"
        self.functions[execution] = function
        return execution


_fake: _Fake | None = None


@contextmanager
def fake(results: Mapping[str, Any] | None = None) -> Iterator[list[Call]]:
    """Records the calls of all clients instead of sending them. `results` maps a name to its result, or to an exception to raise."""
    global _fake
    previous, _fake = _fake, _Fake(results or {})
    try:
        yield _fake.calls
    finally:
        _fake = previous


Handler = Callable[[Any, Context], Any]


def serve(handlers: Handler | Mapping[str, Handler]) -> None:
    """Serves a handler, or the one that has this function's name. After SIGTERM, it returns once running handlers have finished."""
    handler = handlers if callable(handlers) else _select(handlers)
    signals: list[int] = []
    previous = {number: signal.signal(number, lambda number, _: signals.append(number)) for number in (signal.SIGTERM, signal.SIGINT)}
    with _Server(handler) as server:
        threading.Thread(target=server.loop.run_forever, daemon=True).start()
        threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
        # Python runs a signal's handler only between instructions, so a wait without a timeout could miss it.
        while not signals:
            time.sleep(0.1)
        # A second signal stops the process at once.
        for number, action in previous.items():
            signal.signal(number, action)
        server.is_stopping = True
        server.shutdown()
    with server.idle:
        server.idle.wait_for(lambda: server.running == 0, _LONG)


def _select(handlers: Mapping[str, Handler]) -> Handler:
    name = os.environ.get("HEARTH_FUNCTION", "")
    handler = handlers.get(name)
    if handler is None:
        raise LookupError(f"HEARTH_FUNCTION is {name!r}, expected the name of a handler: {', '.join(handlers)}")
    return handler


class _Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 1024

    def __init__(self, handler: Handler):
        super().__init__((os.environ.get("HOST", ""), int(os.environ.get("PORT", "8080"))), _Connection)
        self.handler = handler
        # Async handlers share one loop, so that they can share connection pools and locks.
        self.loop = asyncio.new_event_loop()
        self.idle = threading.Condition()
        self.running = 0
        self.is_stopping = False

    def respond(self, headers: Mapping[str, str], body: bytes) -> tuple[int, bytes, dict[str, str]]:
        """Runs the handler, and returns the status, the body and further headers."""
        try:
            with trace(headers):
                value = self.handler(_payload(headers, body), _context(headers))
                if inspect.isawaitable(value):
                    value, raised = asyncio.run_coroutine_threadsafe(_settle(value), self.loop).result()
                    if raised:
                        raise raised
            try:
                return 200, _encode(value), {}
            except (TypeError, ValueError) as error:
                # Another attempt would repeat the handler's side effects, and fail in the same way.
                raise PermanentError(f"the handler's result is not JSON: {error}") from error
        except BaseException as error:
            reply = _encode({"error": f"{type(error).__name__}: {error}"})
            if isinstance(error, RetryAfter):
                return 503, reply, {"retry-after": str(error.seconds)}
            traceback.print_exc()
            return 422 if isinstance(error, PermanentError) else 500, reply, {}


class _Connection(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _Server

    def do_GET(self) -> None:
        """Responds to health checks."""
        self.reply(200, b"{}", {})

    def do_POST(self) -> None:
        with self.server.idle:
            self.server.running += 1
        try:
            headers = {name.lower(): value for name, value in self.headers.items()}
            length = headers.get("content-length", "")
            if length.isdecimal() and len(body := self.rfile.read(int(length))) == int(length):
                self.reply(*self.server.respond(headers, body))
            else:
                self.reply(411, _encode({"error": "expected a complete body with Content-Length"}), {"connection": "close"})
        except ConnectionError:
            self.close_connection = True  # The node has stopped waiting.
        finally:
            with self.server.idle:
                self.server.running -= 1
                self.server.idle.notify_all()

    def reply(self, status: int, body: bytes, headers: Mapping[str, str]) -> None:
        self.send_response_only(status)
        for name, value in {"content-type": "application/json", "content-length": str(len(body)), **headers}.items():
            self.send_header(name, value)
        if self.server.is_stopping:
            self.send_header("connection", "close")
        self.end_headers()
        self.wfile.write(body)


async def _settle(awaitable: Awaitable[Any]) -> tuple[Any, BaseException | None]:
    """Returns the result or the exception, because SystemExit in a task would stop the shared loop."""
    try:
        return await awaitable, None
    except BaseException as error:
        return None, error


def _payload(headers: Mapping[str, str], body: bytes) -> Any:
    media_type = headers.get("content-type", "application/json").partition(";")[0].strip().lower()
    try:
        if headers.get("content-encoding") in ("gzip", "deflate"):
            decompressor = zlib.decompressobj(zlib.MAX_WBITS | 32)
            body = decompressor.decompress(body, _DECOMPRESSED_BYTES_MAX)
            if not decompressor.eof:
                raise ValueError("the compressed body is truncated or too large")
        if media_type.endswith(("/json", "+json")):
            return json.loads(body or b"null")
        return body.decode() if media_type.startswith("text/") else body
    except (ValueError, zlib.error) as error:
        raise PermanentError(f"the payload is not valid {media_type}: {error}") from None


def _context(headers: Mapping[str, str]) -> Context:
    attempt, timeout_ms = headers.get("x-hearth-attempt"), headers.get("x-hearth-timeout-ms")
    group = headers.get("x-hearth-group") or headers.get("ce-partitionkey")
    event_type = headers.get("ce-type")
    return Context(
        id=unquote(headers.get("ce-id") or headers.get("x-hearth-invocation", "")),
        attempt=int(attempt) if attempt else None,
        group=unquote(group) if group else None,
        deadline=time.time() + int(timeout_ms) / 1000 if timeout_ms else None,
        event_type=None if event_type == "hearth.invocation" else event_type,
        headers=headers,
    )
