#!/bin/sh
# Compiles the unit tests of a library without optimization, and everything else as cargo says.
#
# Unit tests compile their crate a second time. Optimizing that copy takes about ten times as long as it saves in one
# run, and cargo's profiles cannot tell it from the library, which nodes and the simulation need optimized.
case " $* " in
*"/src/lib.rs "*" --test "*) exec "$@" -C opt-level=0 ;;
*) exec "$@" ;;
esac
