FROM python:3-alpine
WORKDIR /app
COPY main.py .
USER 65532:65532
ENV PYTHONUNBUFFERED=1
EXPOSE 8080
CMD ["python3", "main.py"]
