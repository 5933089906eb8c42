"""OpenTofu applies examples/opentofu, finds nothing to change, and destroys it. The third argument is where it is installed."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from account import URL
from common import ENDPOINT, archive, check, client, hearth, until

TOOLS = Path(sys.argv[3])
EXAMPLE = Path(__file__).parents[3] / "examples/opentofu"

sqs = client("sqs", URL)
queue = sqs.create_queue(QueueName="results")["QueueUrl"]
arn = sqs.get_queue_attributes(QueueUrl=queue, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]


def tofu(command, *arguments):
    # Whatever the provider calls besides Lambda goes to moto.
    env = os.environ | {"TF_VAR_hearth_url": ENDPOINT, "TF_VAR_queue_arn": arn, "AWS_ENDPOINT_URL": URL}
    subprocess.run([TOOLS / "bin/tofu", command, "-input=false", "-no-color", *arguments], env=env, check=True, timeout=180)


shutil.copy(EXAMPLE / "main.tf", ".")
Path("app.zip").write_bytes(archive({"app.py": (EXAMPLE / "app.py").read_text()}))
tofu("init", f"-plugin-dir={TOOLS / 'plugins'}")
tofu("apply", "-auto-approve")
tofu("plan", "-detailed-exitcode")

hearth.invoke(FunctionName="greet:live", InvocationType="Event", Payload='{"name": "Ada"}')
(message,) = until("the result arrives", lambda: sqs.receive_message(QueueUrl=queue).get("Messages"))
check("the result", json.loads(message["Body"])["responsePayload"], "Hello, Ada")

tofu("destroy", "-auto-approve")
check("nothing is left", hearth.list_functions()["Functions"], [])
print("ok: all")
