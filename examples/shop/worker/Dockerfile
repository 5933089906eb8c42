FROM python:3-alpine
# Instances cannot write bytecode, and the base image has none, so each cold start would compile the standard library.
RUN python3 -c "import compileall, sysconfig; compileall.compile_dir(sysconfig.get_path('stdlib'), quiet=1)"
WORKDIR /app
COPY hearth.py main.py ./
RUN python3 -m compileall -q .
USER 65532:65532
ENV PYTHONUNBUFFERED=1
EXPOSE 8080
CMD ["python3", "main.py"]
