FROM python:3-alpine
WORKDIR /app
COPY hearth.py main.py ./
USER 65532:65532
ENV PYTHONUNBUFFERED=1
EXPOSE 8080
CMD ["python3", "main.py"]
