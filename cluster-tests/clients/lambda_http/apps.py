"""The same small application in each framework for Python. One instance serves all: the first segment of the path selects one."""

import base64
import json

import chalice
import fastapi
from aws_lambda_powertools import event_handler
from aws_lambda_powertools.shared.cookies import Cookie
from aws_lambda_powertools.utilities.parser import models, parse
from mangum import Mangum

BINARY = "application/octet-stream"

fast = fastapi.FastAPI()


@fast.get("/mangum/items/{name}")
def fast_item(name: str, request: fastapi.Request, response: fastapi.Response):
    response.status_code = 201
    response.set_cookie("a", "1")
    response.set_cookie("b", "2")
    return {"name": name, "tags": request.query_params.getlist("tag"), "cookie": request.headers["cookie"]}


@fast.post("/mangum/reverse")
async def fast_reverse(request: fastapi.Request):
    return fastapi.Response((await request.body())[::-1], media_type=BINARY)


rest = chalice.Chalice(app_name="shop")


@rest.route("/chalice/items/{name}")
def rest_item(name):
    request = rest.current_request
    body = {"name": name, "tags": request.query_params.getlist("tag"), "cookie": request.headers["cookie"]}
    return chalice.Response(body, {"Set-Cookie": ["a=1", "b=2"]}, 201)


@rest.route("/chalice/reverse", methods=["POST"], content_types=[BINARY])
def rest_reverse():
    return chalice.Response(rest.current_request.raw_body[::-1], {"Content-Type": BINARY})


def powertools(event, context):
    if "elb" in event["requestContext"]:
        app, model = event_handler.ALBResolver(decode_query_parameters=True), models.AlbModel
    elif "routeKey" not in event:
        app, model = event_handler.APIGatewayRestResolver(), models.APIGatewayProxyEventModel
    elif event["routeKey"] == "$default":
        app, model = event_handler.LambdaFunctionUrlResolver(), models.LambdaFunctionUrlModel
    else:
        app, model = event_handler.APIGatewayHttpResolver(), models.APIGatewayProxyEventV2Model
    parse(event, model)

    @app.get("/powertools-python/items/<name>")
    def item(name):
        request = app.current_event
        cookie = "".join(request.resolved_headers_field["cookie"])
        body = {"name": name, "tags": request.resolved_query_string_parameters["tag"], "cookie": cookie}
        return event_handler.Response(201, "application/json", json.dumps(body), cookies=[Cookie("a", "1"), Cookie("b", "2")])

    @app.post("/powertools-python/reverse")
    def reverse():
        return event_handler.Response(200, BINARY, base64.b64decode(app.current_event.body)[::-1])

    return app.resolve(event, context)


APPS = {"mangum": Mangum(fast), "chalice": rest, "powertools-python": powertools}


def handler(event, context):
    path = event.get("rawPath") or event["path"]
    return APPS[path.split("/")[1]](event, context)
