# Empties the function's own sources. Only a change of other files, such as Cargo.toml, builds the dependencies again.
FROM rust:1-alpine AS dependencies
WORKDIR /function
COPY . .
RUN find src -name '*.rs' -exec sh -c 'echo "fn main() { }" > "$0"' {} ';'

FROM rust:1-alpine AS build
# The linker needs the C library for a static program.
RUN apk add --no-cache musl-dev
# The image gets root certificates for HTTPS, and a directory for temporary files.
RUN mkdir -p /out/etc/ssl/certs && cp /etc/ssl/certs/ca-certificates.crt /out/etc/ssl/certs/ && mkdir -m 1777 /out/tmp
WORKDIR /function
COPY --from=dependencies /function ./
RUN cargo build --release
COPY src src
# Cargo builds a file again only if it is newer than the last build.
RUN find src -exec touch {} + && cargo build --release && cp target/release/function /out/

FROM scratch
COPY --from=build /out/ /
# The function runs as an unprivileged user.
USER 65532:65532
ENV RUST_BACKTRACE=1
EXPOSE 8080
ENTRYPOINT ["/function"]
