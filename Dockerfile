# Builds with the pinned toolchain, then copies the two binaries into a slim runtime image.
# deploy/release.sh puts a copy without the build stage into the archive.
ARG BUILD_BASE=rust:1.95.0-bookworm
ARG RUN_BASE=debian:bookworm-slim
ARG KUBECTL_IMAGE=registry.k8s.io/kubectl:v1.34.1

FROM ${KUBECTL_IMAGE} AS kubectl

FROM ${BUILD_BASE} AS build
RUN apt-get update && apt-get install --yes --no-install-recommends libkrb5-dev libclang-dev python3
# `--build-arg TUNE=0` skips profile-guided optimisation, which compiles the server twice. See deploy/build.sh.
ARG TUNE=1
RUN if [ "$TUNE" = 1 ] && command -v rustup >/dev/null; then rustup component add llvm-tools; fi
WORKDIR /source
COPY . .
RUN deploy/components/notices.py programs target/licenses \
 && deploy/build.sh \
 && strip --strip-unneeded target/shipped/quorated target/shipped/quorate

FROM ${RUN_BASE}
LABEL org.opencontainers.image.title="Quorate" \
      org.opencontainers.image.description="A coordination service and service registry, replicated with Raft" \
      org.opencontainers.image.version="0.10.0" \
      org.opencontainers.image.licenses="Apache-2.0"
# S3 endpoints and JWT issuers are verified with the CA certificates, which the slim image lacks.
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates libgssapi-krb5-2 && rm -rf /var/lib/apt/lists/*
# The user is numeric because Kubernetes cannot verify runAsNonRoot for a name, and fixed because volumes store file ownership.
# Any other user with write access to the volume also works.
RUN groupadd --system --gid 999 quorate \
 && useradd --system --uid 999 --gid 999 --home-dir /var/lib/quorate quorate \
 && install -d -o quorate -g quorate /var/lib/quorate
COPY --from=build /source/target/shipped/quorated /source/target/shipped/quorate /usr/local/bin/
COPY --from=build /source/target/shipped/build.txt /usr/share/doc/quorate/
COPY LICENSE /usr/share/doc/quorate/
COPY --from=build /source/target/licenses /usr/share/doc/quorate/licenses/
# The Helm chart's job restarts pods.
COPY --from=kubectl /bin/kubectl /usr/local/bin/
COPY deploy/container/kubectl.txt /usr/share/doc/quorate/licenses/
ENV QUORATE_DATA_DIR=/var/lib/quorate
# A published port does not reach the container's loopback address.
ENV QUORATE_DEV_LISTEN=0.0.0.0
USER 999:999
VOLUME /var/lib/quorate
EXPOSE 7400 7401 7480 7485 2181 8500
# A member is healthy if it can reach a quorum. `dev` does not use the data directory, and serves the CLI's default endpoints.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s \
  CMD if [ -e "$QUORATE_DATA_DIR/LOCK" ]; then export QUORATE_ENDPOINTS="unix:$QUORATE_DATA_DIR/admin.sock"; fi; \
    quorate --timeout 4s sync || exit 1
ENTRYPOINT ["quorated"]
CMD ["serve"]
