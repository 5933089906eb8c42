# awslambdaric has a wheel for this version of Python, so the build needs no compiler.
FROM python:3.14-alpine
WORKDIR /app
COPY requirements.txt .
RUN pip install --no-cache-dir --root-user-action=ignore -r requirements.txt
COPY . .
# Instances cannot write bytecode, so they would compile the code at every start.
RUN python3 -m compileall -q .
# The functions run as an unprivileged user, and their output appears in the logs at once.
USER 65532:65532
ENV PYTHONUNBUFFERED=1
EXPOSE 8080
CMD ["python3", "web.py"]
