# Checks the advisories and licences of the Rust dependencies. deny.toml explains each exception.
name: dependencies

on:
  schedule:
    - cron: "17 4 * * 1"
  pull_request:
    paths: [Cargo.lock, deny.toml]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  deny:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: cargo install --locked cargo-deny
      - run: cargo deny --workspace check
