# A tag makes a draft release. `cargo xtask release` has the logic.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  build:
    needs: test
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    # Debian 12 has the oldest glibc that the packages support. Building the images needs mount namespaces.
    container:
      image: rust:1.100.1-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: tools/xtask/install.sh --packages binutils crun mmdebstrap npm podman rpm xz-utils
      - run: cargo xtask release "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.architecture }}
          path: target/package
          if-no-files-found: error

  draft:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v5
        with: {path: target/parts}
      - run: cargo xtask release "$GITHUB_REF_NAME" --merge target/parts/amd64 target/parts/arm64
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Basalt ${GITHUB_REF_NAME#v}" target/package/*
        env:
          GH_TOKEN: ${{ github.token }}
