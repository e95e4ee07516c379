#!/bin/sh
# Cargo's RUSTC_WORKSPACE_WRAPPER for a test run. Libraries and the server keep the release profile.
# Test programs are optimised less, because optimising them takes longer than running them, and a
# cargo profile cannot tell a package's tests from its library.
case " $* " in
  *" --test "*) ;;
  *) exec "$@" ;;
esac
case $CARGO_PKG_NAME/$CARGO_CRATE_NAME in
  # These tests spend their time in code that is compiled into the test program.
  basalt-engine/* | basalt-net/* | basalt-tests/model) level=1 ;;
  basalt-server/images | basalt-server/takeover) level=3 ;;
  *) level=0 ;;
esac
exec "$@" -C opt-level=$level -C debug-assertions=off
