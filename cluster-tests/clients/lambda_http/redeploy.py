"""Gives a zip function a URL and an event format, and deploys new code."""

import io
import zipfile

from common import api, check, create_url, read_json, send, set_format, subscribe

HANDLER = """
import json
def handler(event, context):
    return {"statusCode": 200, "body": json.dumps([RELEASE, event.get("version"), event.get("resource")])}
"""


def package(release):
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as archive:
        archive.writestr("shop.py", f"RELEASE = {release}{HANDLER}")
    return content.getvalue()


role = "arn:aws:iam::000000000000:role/shop"
api.create_function(FunctionName="shop", Runtime="python3.12", Handler="shop.handler", Role=role, Timeout=60, Code={"ZipFile": package(1)})
url = create_url("shop")
set_format("shop", "apigateway-v1")
subscribe("shop", "GET", "/items/:name")
api.update_function_code(FunctionName="shop", ZipFile=package(2))
check("the URL stays", read_json(send(url)), [2, "2.0", None])
check("the format stays", read_json(send("/items/pen")), [2, None, "/items/{name}"])
