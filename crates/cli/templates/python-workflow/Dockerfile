# awslambdaric has a wheel for this version of Python, so the build needs no compiler.
FROM python:3.14-alpine
WORKDIR /function
COPY requirements.txt .
RUN pip install --no-cache-dir --root-user-action=ignore -r requirements.txt
COPY . .
# The function runs as an unprivileged user, and its output appears in the logs at once.
USER 65532:65532
ENV PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
CMD ["python3", "-m", "awslambdaric", "main.handler"]
