# From the root of the repository: docker build -f deploy/Dockerfile -t troupe .
#
# Both base images can be replaced, for example with a mirror's: --build-arg BUILD_IMAGE=... --build-arg RUNTIME_IMAGE=...

ARG BUILD_IMAGE=rust:1.100-slim-bookworm
ARG RUNTIME_IMAGE=debian:bookworm-slim

# The skeleton changes only with a manifest or the list of targets, so Docker reuses the compiled dependencies after any
# other change. A cache mount would be simpler, but Docker rejects cache mounts without the buildx plugin.
FROM ${BUILD_IMAGE} AS skeleton
WORKDIR /build
COPY . .
RUN sh deploy/image-build.sh skeleton /skeleton

FROM ${BUILD_IMAGE} AS build
# The build script of the jemalloc allocator needs `make`.
RUN apt-get update && apt-get install --yes --no-install-recommends make && rm -rf /var/lib/apt/lists/*
WORKDIR /build
COPY --from=skeleton /skeleton .
RUN sh deploy/image-build.sh compile

COPY . .
# The commit that `troupe --version` reports.
ARG TROUPE_COMMIT=unknown
RUN sh deploy/image-build.sh compile \
    && install -D --strip target/release/troupe target/release/k2v-cli --target-directory=/out/bin \
    && install deploy/image-bin/* /out/bin \
    && install -m 644 deploy/image.toml /out/troupe.toml \
    && mkdir /out/empty \
    && rm -rf target

# This stage must not contain RUN, because deploy/release.sh also builds the stage for other architectures.
FROM ${RUNTIME_IMAGE}
COPY --from=build --chown=10001:10001 /out/empty /var/lib/troupe
COPY --from=build /out/bin/ /usr/local/bin/
# The CA certificates are needed for backups to an S3 object store over https.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /out/troupe.toml /etc/
USER 10001:10001
# TMPDIR is on the volume, because a restore sorts data in a temporary file and the rest of the file system may be
# read-only.
ENV HOME=/var/lib/troupe TMPDIR=/var/lib/troupe
# The marker is outside the volume, so that a container that restarts while the volume's disk is not mounted fails
# instead of creating an empty node.
ENV TROUPE_CREATED_MARKER=/var/tmp/troupe-created
VOLUME /var/lib/troupe
# `troupe dev` creates its data directory here.
WORKDIR /var/lib/troupe
EXPOSE 3901 3903 3904
# SIGTERM stops the node gracefully. The node waits at most ten seconds for requests in flight.
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=30s --start-period=60s --retries=3 CMD ["troupe", "healthcheck"]
ENTRYPOINT ["troupe"]
CMD ["server", "--single-node"]
