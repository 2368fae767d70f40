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
# What `--version` names.
ARG TROUPE_COMMIT=unknown
# One compiler for each 2 GB of free memory. The profile `dist` would need 2.8 GB in one process.
# There are no cache mounts, because a Docker without the plugin buildx refuses them.
RUN jobs=$(awk '/^MemAvailable:/ { print int($2 / 2000000) }' /proc/meminfo) \
    && jobs=$((jobs < 1 ? 1 : jobs > $(nproc) ? $(nproc) : jobs)) \
    && cargo build --jobs "$jobs" --release --locked --no-default-features --features jemalloc \
    && install -D --strip target/release/troupe target/release/k2v-cli --target-directory=/out/bin \
    && install deploy/image-bin/* /out/bin \
    && install -m 644 deploy/image.toml /out/troupe.toml \
    && mkdir /out/empty \
    && rm -rf target

# deploy/release.sh uses this stage too, also for other architectures, so it must have no RUN.
FROM ${RUNTIME_IMAGE}
COPY --from=build --chown=10001:10001 /out/empty /var/lib/troupe
COPY --from=build /out/bin/ /usr/local/bin/
# For backups to an S3 store over https.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /out/troupe.toml /etc/
USER 10001:10001
# A restore sorts in a temporary file, and only the volume may be writable.
ENV HOME=/var/lib/troupe TMPDIR=/var/lib/troupe
VOLUME /var/lib/troupe
# `troupe dev` creates its folder here.
WORKDIR /var/lib/troupe
EXPOSE 3901 3903 3904
# SIGTERM stops the node gracefully; it drains for ten seconds at most.
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=30s --start-period=60s --retries=3 CMD ["troupe", "healthcheck"]
ENTRYPOINT ["troupe"]
CMD ["server", "--single-node"]
