# Selects the module files, also those of local modules. Only a change of these downloads the dependencies again.
FROM golang:1-alpine AS modules
WORKDIR /function
COPY . .
RUN find . -type f ! -name 'go.*' -exec rm {} +

FROM golang:1-alpine AS build
# The image gets root certificates for HTTPS, and a directory for temporary files.
RUN mkdir -p /out/etc/ssl/certs && cp /etc/ssl/certs/ca-certificates.crt /out/etc/ssl/certs/ && mkdir -m 1777 /out/tmp
WORKDIR /function
COPY --from=modules /function ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 go build -trimpath -ldflags=-s -o /out/function .

FROM scratch
COPY --from=build /out/ /
# The function runs as an unprivileged user.
USER 65532:65532
EXPOSE 8080
ENTRYPOINT ["/function"]
