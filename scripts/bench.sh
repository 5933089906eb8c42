#!/usr/bin/env bash
# Builds with optimisation, then measures Hearth beside other programs in one run; see docs/internals/bench.md.
#
# usage: scripts/bench.sh [ARGUMENT OF THE BENCH...]
set -euo pipefail
export AWS_EC2_METADATA_DISABLED=true
cd "$(dirname "$0")/.."

# install_packages FOLDER NAME: installs the locked npm packages of a folder of the benchmark into target/NAME.
install_packages() {
  mkdir -p "target/$2"
  cp "cluster-tests/bench/$1"/{package.json,package-lock.json,.npmrc} "target/$2"
  # No scripts: a dependency of Restate's server has one that reports each installation.
  npm ci --prefix "target/$2" --prefer-offline --ignore-scripts --loglevel=error
}

# wants PATTERN: whether a row with such a name is measured.
wants() {
  grep --quiet --extended-regexp "$1" <<<"$rows"
}

scripts/deps.sh build test bench
programs=(--bin bench --bin workflow)
# The binary of `make build`. Built together with the examples, it would get the features that only tests use.
[ -n "${HEARTH_BIN:-}" ] || programs+=(--bin hearth)
cargo build --release --package hearth --package benchmark --package cluster-tests "${programs[@]}"
bench=${CARGO_TARGET_DIR:-target}/release/bench
[[ " $* " != *' --help '* && " $* " != *' --list '* ]] || exec "$bench" "$@"
rows=$("$bench" --list "$@")

# Warm calls of a process need neither the engine nor the clients.
wrapper=()
if wants _https_ || grep --quiet --invert-match --extended-regexp '^(warm|forward|http_event|raw|domain)_.*(added|rps|us|p99)$' <<<"$rows"; then
  wrapper=(scripts/with-engine.sh)
  # Before the engine starts, since its network namespace has no way to a package registry.
  scripts/clients.sh
fi
if wants '^main_traefik_' && ! command -v traefik >/dev/null; then
  # Debian has no package of Traefik. Without it, the benchmark reports its rows as not measured.
  if ! scripts/conda-tools.sh traefik traefik; then
    echo 'bench: the rows main_traefik_* will be missing; put Traefik 3 on PATH (https://github.com/traefik/traefik/releases), or install micromamba' >&2
  fi
fi
if wants '^steps_'; then
  scripts/workflow-clients.sh || echo 'bench: the rows steps_* will be missing' >&2
  install_packages workflows restate
fi
if wants '^jobs_'; then
  install_packages jobs bullmq
fi
if wants 'enqueue_|sim_|retention_'; then
  cargo build --release --workspace --examples
fi
if wants pgbench; then
  scripts/database-images.sh
fi
if wants pingora; then
  # A package outside the workspace. The benchmark looks for it in this directory.
  cargo build --release --locked --manifest-path cluster-tests/bench/pingora/Cargo.toml --target-dir target/pingora
fi
"${wrapper[@]}" "$bench" "$@"
