#!/usr/bin/env bash
# Sourced by the scripts that build a static hearth, from the root of the repository. Sets `static_flags` for RUSTFLAGS.

static_flags='-C target-feature=+crt-static'
# Relocations take several MiB unless they are packed. A program with a C library before 2.36 would not apply them, and crash.
if printf '%s\n' 'glibc 2.36' "$(getconf GNU_LIBC_VERSION)" | sort --version-sort --check=quiet; then
  static_flags+=' -C link-arg=-Wl,-z,pack-relative-relocs'
fi

# Swagger UI has three further builds of itself, of 2 MiB, which its page does not load. Empty files replace them.
export SWAGGER_UI_OVERWRITE_FOLDER=$PWD/target/swagger-ui
mkdir -p "$SWAGGER_UI_OVERWRITE_FOLDER"
touch "$SWAGGER_UI_OVERWRITE_FOLDER"/swagger-ui{,-es-bundle,-es-bundle-core}.js
