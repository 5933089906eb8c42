"""A Django project that reports what it makes of a request, and has some ordinary views."""

import hashlib
import json

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse, HttpResponseBase, StreamingHttpResponse
from django.shortcuts import redirect
from django.urls import re_path

settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=[".localhost"],
    SECRET_KEY="unused",
    DATA_UPLOAD_MAX_MEMORY_SIZE=None,
    SECURE_PROXY_SSL_HEADER=("HTTP_X_FORWARDED_PROTO", "https"),
)


def view(request: HttpRequest) -> HttpResponseBase:
    match request.path:
        case "/view/redirect":
            return redirect(request.build_absolute_uri("/login?next=%2F"))
        case "/view/cookies":
            response = HttpResponse("set")
            response.set_cookie("a", "1 2", httponly=True)
            response.set_cookie("b", "3", samesite="Lax")
            return response
        case "/view/stream":
            return StreamingHttpResponse(bytes([number]) * 30_000 for number in range(20))
        case "/view/error":
            raise RuntimeError("on purpose")
    report = {
        "method": request.method,
        "target": request.get_full_path(),
        "headers": [(name.lower(), value) for name, value in request.headers.items() if value],
        "body": hashlib.sha256(request.body).hexdigest(),
        "parsed": [request.is_secure(), request.COOKIES, request.POST.dict(), [file.size for file in request.FILES.values()]],
    }
    return HttpResponse(json.dumps(report), content_type="application/x-report")


urlpatterns = [re_path("", view)]
application = get_wsgi_application()
