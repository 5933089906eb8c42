name: Set up Rust
description: Installs the pinned version of Rust, and selects it for the rest of the job.

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        version=$(scripts/tool-version.sh rust)
        rustup toolchain install "$version" --no-self-update --profile minimal --component rustfmt,clippy
        echo "RUSTUP_TOOLCHAIN=$version" >>"$GITHUB_ENV"
