"""The operations that deploy tools call around a function: policy, concurrency, limits of the account, and unused controls."""

import json
from collections import Counter

from common import ENDPOINT, check, client, create, hearth, instances, invoke, read, refused, until

F = {"FunctionName": "f"}
LIVE = F | {"Qualifier": "live"}
ARN = "arn:aws:lambda:us-east-1:000000000000:function:f"
created = create(hearth, "f", "def handler(event, context): return 1", Publish=True)
check("a new function's ARN has no version", (created["FunctionArn"], created["Version"]), (ARN, "1"))
size = created["CodeSize"]
hearth.update_function_configuration(**F, Description="second")
hearth.publish_version(**F)
hearth.create_alias(**F, Name="live", FunctionVersion="1", RoutingConfig={"AdditionalVersionWeights": {"2": 0.3}})

grant = {"StatementId": "s3", "Action": "lambda:InvokeFunction", "Principal": "s3.amazonaws.com", "SourceArn": "arn:aws:s3:::in"}
hearth.add_permission(**LIVE, **grant)
refused("ResourceNotFoundException", "does not exist", hearth.get_policy, **F)
hearth.add_permission(**F, **grant)
statement = {
    "Sid": "s3",
    "Effect": "Allow",
    "Principal": {"Service": "s3.amazonaws.com"},
    "Action": "lambda:InvokeFunction",
    "Resource": f"{ARN}:live",
    "Condition": {"ArnLike": {"AWS:SourceArn": "arn:aws:s3:::in"}},
}
check("policy", json.loads(hearth.get_policy(**LIVE)["Policy"])["Statement"], [statement])
refused("ResourceConflictException", "already exists", hearth.add_permission, **F, **grant)
refused("ValidationException", "statementId", hearth.add_permission, **F, **grant | {"StatementId": "a b"})
refused("PolicyLengthExceededException", "20480", hearth.add_permission, **F, **grant | {"StatementId": "x", "SourceArn": "a" * 21000})
refused("ResourceNotFoundException", "f:9", hearth.add_permission, **F, Qualifier="9", **grant)
refused("PreconditionFailedException", "Revision Id", hearth.remove_permission, **F, StatementId="s3", RevisionId="0")
hearth.remove_permission(**F, StatementId="s3", RevisionId=hearth.get_policy(**F)["RevisionId"])
refused("ResourceNotFoundException", "s3 is not found", hearth.remove_permission, **F, StatementId="s3")

for service, operation in [
    ("cloudformation", "describe_stacks"),
    ("cloudwatch", "list_metrics"),
    ("ec2", "describe_vpcs"),
    ("s3", "list_buckets"),
    ("route53", "list_hosted_zones"),
    ("logs", "describe_log_groups"),
    ("apigateway", "get_rest_apis"),
]:
    refused("UnsupportedOperation", "Deploy tools", getattr(client(service, ENDPOINT), operation))

provision, provisioned = hearth.put_provisioned_concurrency_config, hearth.get_provisioned_concurrency_config
refused("InvalidParameterValueException", "unpublished", provision, **F, Qualifier="$LATEST", ProvisionedConcurrentExecutions=1)
provision(**LIVE, ProvisionedConcurrentExecutions=2)
until("instances follow the weights", lambda: Counter(instance["version"] for instance in instances("f")) == {1: 2, 2: 1})
check("provisioned", provisioned(**LIVE)["Status"], "READY")
listed = hearth.list_provisioned_concurrency_configs(**F)["ProvisionedConcurrencyConfigs"]
check("listed", [config["FunctionArn"] for config in listed], [f"{ARN}:live"])
check("attached settings make no version and no tag", (hearth.publish_version(**F)["Version"], hearth.list_tags(Resource=ARN)["Tags"]), ("2", {}))
refused("InvalidParameterValueException", "2 in total", hearth.put_function_concurrency, **F, ReservedConcurrentExecutions=1)
hearth.delete_provisioned_concurrency_config(**LIVE)
refused("ProvisionedConcurrencyConfigNotFoundException", "No Provisioned", provisioned, **LIVE)
hearth.delete_alias(**F, Name="live")
hearth.create_alias(**F, Name="live", FunctionVersion="1")
refused("ResourceNotFoundException", "does not exist", hearth.get_policy, **LIVE)

hearth.put_function_concurrency(**F, ReservedConcurrentExecutions=40)
check("reserved concurrency is scaling.max", json.loads(read("f", "scaling"))["max"], 40)
account = hearth.get_account_settings()
check("usage", account["AccountUsage"], {"FunctionCount": 1, "TotalCodeSize": size})
check("reserved", account["AccountLimit"]["ConcurrentExecutions"] - account["AccountLimit"]["UnreservedConcurrentExecutions"], 40)
hearth.put_function_concurrency(**F, ReservedConcurrentExecutions=0)
throttled = refused("TooManyRequestsException", "0 calls", hearth.invoke, **LIVE)
check("reason", throttled["Reason"], "ReservedFunctionConcurrentInvocationLimitExceeded")
hearth.delete_function_concurrency(**F)
check("without a reservation", (json.loads(read("f", "scaling"))["max"], invoke("f:live")[0]), (10, 1))

check("code signing", hearth.get_function_code_signing_config(**F).get("CodeSigningConfigArn"), None)
check("no configurations", hearth.list_code_signing_configs()["CodeSigningConfigs"], [])
refused("ResourceNotFoundException", "Function not found", hearth.delete_function_code_signing_config, FunctionName="none")
check("recursion", hearth.get_function_recursion_config(**F)["RecursiveLoop"], "Terminate")
hearth.put_function_recursion_config(**F, RecursiveLoop="Allow")
check("recursion is stored", hearth.get_function_recursion_config(**F)["RecursiveLoop"], "Allow")
check("runtime updates", hearth.get_runtime_management_config(**F)["UpdateRuntimeOn"], "Auto")
refused("ValidationException", "Auto or FunctionUpdate", hearth.put_runtime_management_config, **F, UpdateRuntimeOn="Manual")
refused("InvalidParameterValueException", "51 Tags", hearth.tag_resource, Resource=ARN, Tags={str(n): "" for n in range(51)})
print("ok: all")
