# awslambdaric has a wheel for this version of Python.
FROM python:3.14-alpine
WORKDIR /app
COPY requirements.txt .
RUN pip install --no-cache-dir --root-user-action=ignore -r requirements.txt
COPY main.py .
USER 65532:65532
ENV PYTHONUNBUFFERED=1
CMD ["python3", "-m", "awslambdaric", "main.handler"]
