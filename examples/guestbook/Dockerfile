FROM python:3.13-slim
# Instances cannot write bytecode, and the base image has none, so each cold start would compile the standard library.
RUN python3 -c "import compileall, sysconfig; compileall.compile_dir(sysconfig.get_path('stdlib'), quiet=1)"
WORKDIR /app
COPY requirements.txt .
RUN pip install --no-cache-dir --root-user-action=ignore -r requirements.txt
COPY guestbook guestbook
# pip has compiled the dependencies. This compiles the project's own modules.
RUN python3 -m compileall -q .
USER nobody
ENV DJANGO_SETTINGS_MODULE=guestbook.settings PYTHONUNBUFFERED=1
CMD ["gunicorn", "--bind", ":8080", "--threads", "8", "django.core.wsgi:get_wsgi_application()"]
