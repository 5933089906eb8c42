# onnxruntime has no wheels for Alpine.
FROM python:3.14-slim
# Instances cannot write bytecode, and the base image has none, so each cold start would compile the standard library.
RUN python3 -c "import compileall, sysconfig; compileall.compile_dir(sysconfig.get_path('stdlib'), quiet=1)"
WORKDIR /app
COPY requirements.txt .
RUN pip install --no-cache-dir --root-user-action=ignore -r requirements.txt
# The model is part of the image, so that an instance downloads nothing when it starts.
COPY model.py .
RUN python3 model.py && chmod -R a+rX .model
COPY hearth.py jobs.py page.html web.py ./
RUN python3 -m compileall -q .
USER 65532:65532
ENV PYTHONUNBUFFERED=1
EXPOSE 8080
CMD ["python3", "web.py"]
