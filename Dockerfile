# docker build --build-arg EXTRAS=objects,kafka --tag laminar:0.8.0 .
# CI has no container engine and does not build this image.
FROM python:3.13-slim

ARG EXTRAS=objects

# The core dependencies are pinned and hashed; extras resolve to their newest releases.
COPY requirements/runtime.txt /src/
RUN pip install --no-cache-dir --no-deps --no-build-isolation --require-hashes -r /src/runtime.txt
COPY pyproject.toml README.md LICENSE /src/
COPY laminar /src/laminar
RUN pip install --no-cache-dir "/src[${EXTRAS}]" \
    && groupadd --gid 65532 laminar \
    && useradd --uid 65532 --gid 65532 --create-home laminar

# Numeric, so that Kubernetes can verify runAsNonRoot.
USER 65532:65532
WORKDIR /home/laminar
ENTRYPOINT ["laminar"]
