# Selects requirements.txt and the local packages in it. Only a change of these installs the dependencies again.
FROM python:3-alpine AS dependencies
WORKDIR /function
COPY . .
RUN mkdir /dependencies \
 && files=$(ls -d -- requirements.txt $(sed 's/#.*//; s/[[;=]/ /g' requirements.txt) 2>/dev/null || true) \
 && tar -cf - $files | tar -xf - -C /dependencies

FROM python:3-alpine
# Instances cannot write bytecode, and the base image has none, so each cold start would compile the standard library.
RUN python3 -c "import compileall, sysconfig; compileall.compile_dir(sysconfig.get_path('stdlib'), quiet=1)"
WORKDIR /function
COPY --from=dependencies /dependencies ./
RUN pip install --no-cache-dir --root-user-action=ignore -r requirements.txt
COPY . .
# pip has compiled the dependencies. This compiles the project's own modules.
RUN python3 -m compileall -q .
# The function runs as an unprivileged user, and its output appears in the logs at once.
USER 65532:65532
ENV PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
EXPOSE 8080
CMD ["python3", "main.py"]
