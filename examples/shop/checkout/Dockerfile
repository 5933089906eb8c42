# awslambdaric has a wheel for this version of Python.
FROM python:3.14-alpine
# Instances cannot write bytecode, and the base image has none, so each cold start would compile the standard library.
RUN python3 -c "import compileall, sysconfig; compileall.compile_dir(sysconfig.get_path('stdlib'), quiet=1)"
WORKDIR /app
COPY requirements.txt .
RUN pip install --no-cache-dir --root-user-action=ignore -r requirements.txt
COPY main.py .
# pip has compiled the dependencies. This compiles the project's own modules.
RUN python3 -m compileall -q .
USER 65532:65532
ENV PYTHONUNBUFFERED=1
CMD ["python3", "-m", "awslambdaric", "main.handler"]
