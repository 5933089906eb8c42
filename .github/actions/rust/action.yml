name: Set up Rust
description: Installs the pinned version of Rust, selects it for the rest of the job, and restores the compiled dependencies.

inputs:
  cache-key:
    description: Names the job's build cache. Without it, the job uses no cache.
    default: ''

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        version=$(scripts/tool-version.sh rust)
        rustup toolchain install "$version" --no-self-update --profile minimal --component rustfmt,clippy
        echo "RUSTUP_TOOLCHAIN=$version" >>"$GITHUB_ENV"
    - if: inputs.cache-key != ''
      uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
      with:
        shared-key: ${{ inputs.cache-key }}
        # The rest of target/ has tools and worktrees, which the action would save without their files.
        cache-targets: false
        cache-directories: |
          target/debug
          target/release
        # Pull requests read the caches of main. Their own would evict those.
        save-if: ${{ github.ref == 'refs/heads/main' }}
