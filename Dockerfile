# "make push" builds and uploads the Linux image without Docker. This file is the alternative, and requires BuildKit, which is
# the default since Docker 23.
#
# Linux image (the default target), for this machine's architecture:
#
#   docker build --tag REGISTRY/unstale:dev . && docker push REGISTRY/unstale:dev
#
# Docker's default builder may reject the next two commands. If so, first run: docker buildx create --use
#
# Linux image for both architectures:
#
#   docker buildx build --platform linux/amd64,linux/arm64 --tag REGISTRY/unstale:dev --push .
#
# Windows HostProcess image. It is untested: it has never been built on its base image or run on a Windows node.
#
#   docker buildx build --platform windows/amd64 --target windows --tag REGISTRY/unstale:dev-windows --push .
#
# The build arguments VERSION, COMMIT and DATE set the Linux image's labels and the output of "unstale version".

ARG BUILDER_IMAGE=golang:1.27
# The agent verifies the API server with the service account's CA bundle. Use a base image with public CA certificates
# if a kubeconfig relies on the system roots.
ARG BASE_IMAGE=scratch
ARG WINDOWS_BASE_IMAGE=mcr.microsoft.com/oss/kubernetes/windows-host-process-containers-base-image:v1.0.0

# The builder cross-compiles, so no platform needs emulation.
FROM --platform=$BUILDPLATFORM $BUILDER_IMAGE AS builder
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG TARGETOS
ARG TARGETARCH
ARG VERSION=dev
ARG COMMIT=unknown
ARG DATE=unknown
RUN GOOS=$TARGETOS GOARCH=$TARGETARCH make build licenses VERSION="$VERSION" COMMIT="$COMMIT" DATE="$DATE"

# A HostProcess container runs as the account in the pod's securityContext.windowsOptions.runAsUserName.
FROM $WINDOWS_BASE_IMAGE AS windows
COPY --from=builder /src/bin/unstale /unstale.exe
COPY --from=builder /src/bin/LICENSES /LICENSES
ENV PATH="C:\\Windows\\system32;C:\\Windows"
ENTRYPOINT ["unstale.exe"]

FROM $BASE_IMAGE AS linux
ARG VERSION=dev
ARG COMMIT=unknown
ARG DATE=unknown
LABEL org.opencontainers.image.title="unstale" \
      org.opencontainers.image.description="Garbage collector for per-node state in Kubernetes" \
      org.opencontainers.image.source="https://github.com/unstale/unstale" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.revision="$COMMIT" \
      org.opencontainers.image.created="$DATE"
COPY --from=builder /src/bin/unstale /src/bin/LICENSES /
USER 65532:65532
ENTRYPOINT ["/unstale"]
