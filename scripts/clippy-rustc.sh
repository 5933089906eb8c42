#!/usr/bin/env bash
# Compiles one crate of the workspace with clippy, so that one pass lints and builds it. Cargo calls this in place of rustc.
#
# usage: cargo build --config 'build.rustc-workspace-wrapper="scripts/clippy-rustc.sh"'
exec clippy-driver "$@" --deny warnings
