#!/bin/sh
# Compiles tests with clippy and without optimization, and everything else as cargo says.
#
# Unit tests compile their crate a second time. Optimizing that copy takes about ten times as long as it saves in one
# run, and cargo's profiles cannot tell it from the library, which nodes and the simulation need optimized. The other
# tests spend their time in libraries and programs. No lint is an error here, so that the tests still run.
case " $* " in
*" --test "* | *" --cfg test "*) exec clippy-driver "$@" -C opt-level=0 --cap-lints warn ;;
*) exec "$@" ;;
esac
