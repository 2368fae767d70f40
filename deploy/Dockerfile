# syntax=docker/dockerfile:1
# From the root of the repository: docker build -f deploy/Dockerfile -t troupe .
#
# Both base images can be replaced, for example with a mirror's: --build-arg BUILD_IMAGE=... --build-arg RUNTIME_IMAGE=...

ARG BUILD_IMAGE=rust:1.95-slim-bookworm
ARG RUNTIME_IMAGE=debian:bookworm-slim

FROM ${BUILD_IMAGE} AS build
# The allocator's own build uses it.
RUN apt-get update && apt-get install --yes --no-install-recommends make && rm -rf /var/lib/apt/lists/*
WORKDIR /build
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/build/target \
    cargo build --profile dist --locked \
    && install -D --strip target/dist/troupe target/dist/k2v-cli --target-directory=/out

FROM ${RUNTIME_IMAGE}
RUN useradd --system --uid 10001 --home-dir /var/lib/troupe --create-home --shell /usr/sbin/nologin troupe
COPY --from=build /out/ /usr/local/bin/
# For backups to an S3 store over https.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY deploy/troupe.toml /etc/troupe.toml
USER troupe
# A restore sorts in a temporary file, and only the volume may be writable.
ENV TMPDIR=/var/lib/troupe
VOLUME /var/lib/troupe
EXPOSE 3901 3903 3904
# SIGTERM stops the node gracefully; it drains for ten seconds at most.
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s --retries=3 CMD ["troupe", "healthcheck"]
ENTRYPOINT ["troupe"]
CMD ["server", "--single-node"]
