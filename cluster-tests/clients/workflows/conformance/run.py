"""Runs the service cases of aws-durable-execution-conformance-tests on a node that allows processes and needs no authentication.

It needs the Python that scripts/workflow-clients.sh installs. The suite's own validator decides each case.
"""

import argparse
import contextlib
import io
import json
import re
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import boto3
from aws_durable_execution_conformance_tests.clients import AwsClients
from aws_durable_execution_conformance_tests.config import TESTS_DIR
from aws_durable_execution_conformance_tests.sam import Invoker
from aws_durable_execution_conformance_tests.validate import discover_test_files, validate_description
from botocore.config import Config

HERE = Path(__file__).resolve().parent
INSTALLED = Path(sys.prefix)
JAVASCRIPT = [str(INSTALLED / "bin/node"), str(HERE / "function.js")]
NODE_PATH = {"NODE_PATH": str(INSTALLED / "node_modules")}
REGION = "us-east-1"
# These end their process. They have their own function, so that the timed cases wait for no cold start.
CRASHING = {"1-17", "1-18", "3-12"}


class Case:
    """Stands in for the AWS clients of the validator, for one case."""

    def __init__(self, case, clients):
        self.case, self.clients = case, clients

    def invoke(self, **request):
        """The execution's name tells the shared function which case to run."""
        return self.clients["lambda"].invoke(DurableExecutionName=f"{self.case}_{uuid.uuid4().hex}", **request)

    def describe_stack_resource(self, LogicalResourceId, **_):
        return {"StackResourceDetail": {"PhysicalResourceId": LogicalResourceId}}

    def filter_log_events(self, filterPattern, **request):
        """Hearth has no JSON patterns, so this searches for the quoted ARN of the pattern as a phrase."""
        return self.clients["logs"].filter_log_events(filterPattern=re.search('"[^"]+"', filterPattern)[0], **request)

    def validate(self, function, file, scratch, histories):
        invoker = NamedInvoker("conformance", lambda_client=self)
        clients = AwsClients({"lambda": self.clients["lambda"], "cloudformation": self, "logs": self})
        try:
            result = validate_description(function, self.case, file, invoker, scratch, REGION, clients, histories)
        except Exception as error:
            return [repr(error)]
        return [] if result.passed else result.errors or ["failed without a message"]


class NamedInvoker(Invoker):
    """Calls functions by their names, without a CloudFormation stack."""

    def _resolve_function(self, logical_id):
        return logical_id


class Functions:
    """Registers the functions of one run. Their names are new, so runs on one node do not affect each other."""

    def __init__(self, options, scratch):
        self.url = f"{options.config.rstrip('/')}/v1/spaces/default/functions"
        self.prefix = f"conformance-{uuid.uuid4().hex[:6]}"
        self.env = NODE_PATH | dict(pair.split("=", 1) for pair in options.env)
        self.env |= {
            "PYTHONPATH": f"{HERE}:{HERE.parents[3] / 'sdk/python'}",
            "PYTHONDONTWRITEBYTECODE": "1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_LAMBDA_LOG_FORMAT": "JSON",
            "AWS_LAMBDA_LOG_LEVEL": "INFO",
            "MARKERS": scratch,
            "TARGET": f"{self.prefix}-target",
            "TRANSPORT": options.transport,
        }

    def register(self, name, command, instances):
        record = {
            "functionId": f"{self.prefix}-{name}",
            "type": "process",
            "provider": {"command": command, "contract": "lambda", "env": self.env},
            "limits": {"timeoutMs": 60_000},
            "scaling": {"max": instances, "idleSeconds": 120},
            "durable": {"executionTimeoutSeconds": 300, "retentionDays": 1},
        }
        request = urllib.request.Request(self.url, json.dumps(record).encode(), {"content-type": "application/json"})
        try:
            urllib.request.urlopen(request, timeout=30).close()
        except urllib.error.HTTPError as error:
            sys.exit(f"cannot register {name}: {error.code} {error.read().decode()}")
        return record["functionId"]


def python(handler):
    return [sys.executable, "-m", "awslambdaric", f"function.{handler}"]


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", help="case ids such as 4-9, or kinds such as callback; default: all")
    parser.add_argument("--functions", required=True, metavar="URL", help="the node's functions API")
    parser.add_argument("--config", required=True, metavar="URL", help="the node's config API")
    parser.add_argument("--sdk", choices=["python", "javascript"], default="python", help="javascript has a sample of the cases")
    parser.add_argument("--transport", choices=["aws", "direct"], default="aws", help="the SDK's own client, or that of Hearth's library")
    parser.add_argument("--jobs", type=int, default=6, help="cases at once")
    parser.add_argument("--histories", metavar="DIR", help="save each case's history there")
    parser.add_argument("--env", action="append", default=[], metavar="NAME=VALUE", help="a variable for the functions")
    return parser.parse_args()


def select(options):
    """The files of the selected cases, by their ids. The kind `plugin` tests only SDKs."""
    files = {case: Path(file) for case, file in discover_test_files(TESTS_DIR).items() if Path(file).parent.name != "plugin"}
    if options.sdk == "javascript":
        files = {case: files[case] for case in subprocess.check_output([*JAVASCRIPT, "list"], env=NODE_PATH, text=True).split()}
    wanted = set(options.cases)
    if unknown := wanted - {name for case, file in files.items() for name in (case, file.parent.name)}:
        sys.exit(f"no such case or kind for {options.sdk}: {' '.join(sorted(unknown))}")
    ordered = sorted(files, key=lambda case: [int(part) for part in case.split("-")])
    return {case: str(files[case]) for case in ordered if not wanted or wanted & {case, files[case].parent.name}}


def connect(url, jobs):
    # Without retries, an error of the node fails its case.
    config = Config(retries={"max_attempts": 0}, read_timeout=120, max_pool_connections=jobs)
    session = boto3.Session("conformance", "unchecked", region_name=REGION)
    return {service: session.client(service, endpoint_url=url, config=config) for service in ["lambda", "logs"]}


def run(options, files, scratch):
    """Returns the number of cases that passed."""
    clients, functions, report = connect(options.functions, options.jobs), Functions(options, scratch), sys.stdout
    shared = functions.register("cases", JAVASCRIPT if options.sdk == "javascript" else python("handler"), 3)
    crashing = functions.register("crashing", python("handler"), 1)
    functions.register("target", python("target"), 2)

    def warm_up(_):
        Case("1-1", clients).invoke(FunctionName=shared, Payload='"World"')["Payload"].read()

    def passes(case):
        function = crashing if case in CRASHING else shared
        errors = Case(case, clients).validate(function, files[case], scratch, options.histories or scratch)
        if errors:
            report.write(f"FAILED {case}: {' '.join('; '.join(errors).split()):.1000}\n")
            report.flush()
        return not errors

    # The validator prints its progress.
    with contextlib.redirect_stdout(io.StringIO()), ThreadPoolExecutor(options.jobs) as pool:
        # Callbacks are sent at fixed times after a start, which leaves no time for a cold start.
        list(pool.map(warm_up, range(options.jobs)))
        return sum(pool.map(passes, files))


def main():
    options, begun = parse_options(), time.monotonic()
    files = select(options)
    with tempfile.TemporaryDirectory() as scratch:
        passed = run(options, files, scratch)
    print(f"{passed} of {len(files)} passed in {time.monotonic() - begun:.0f} s")
    return 0 if passed == len(files) else 1


if __name__ == "__main__":
    sys.exit(main())
