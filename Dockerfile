# Hearth as an image: one static program, root certificates, and a data directory. Builds from a clean checkout:
#
#   docker build --tag hearth .
#
#   --build-arg BUILD_IMAGE=IMAGE   a Debian with Rust, where Docker Hub is out of reach
#   --build-arg PROFILE=dev         without optimisation, in half the time
#   --build-arg SOURCE_COMMIT=HASH  the commit that `hearth cluster` shows for the node
ARG BUILD_IMAGE=rust:1-bookworm
FROM ${BUILD_IMAGE} AS build
ARG PROFILE=release
ARG SOURCE_COMMIT
WORKDIR /source
COPY . .
RUN scripts/image-files.sh /image "$(scripts/static-binary.sh --profile "$PROFILE")"

# scripts/hearth-image.sh builds the part below from a program that is there already.
FROM scratch
COPY --from=build /image/root/ /
COPY --from=build --chown=65532:65532 /image/state/ /var/lib/
# An ordinary user; for containers, its group needs access to the engine's socket.
USER 65532:65532
WORKDIR /var/lib/hearth
VOLUME /var/lib/hearth
ENV HEARTH_NODE__DATA_DIR=/var/lib/hearth \
    HEARTH_LISTEN__FUNCTIONS=0.0.0.0:3000 \
    HEARTH_LISTEN__EVENTS=0.0.0.0:4000 \
    HEARTH_LISTEN__CONFIG=0.0.0.0:4001 \
    HEARTH_AUTH__MODE=required
EXPOSE 3000 4000 4001 7400 7400/udp
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s CMD ["/hearth", "ready"]
ENTRYPOINT ["/hearth"]
CMD ["node"]
