#!/bin/bash
# run.sh CHECKOUT [PROGRAM...]: runs all programs here, or the named ones, against the checkout's programs.
# They were written against v0.7.0 and check their own results; they are to go on working without a change.
# Exits 0 if all did; the last line counts. Nothing is written but to a temporary folder and Go's caches.
set -u
checkout=$(cd "${1:?usage: run.sh CHECKOUT [PROGRAM...]}" && pwd) || exit 2
cd "$(dirname "${BASH_SOURCE[0]}")" && . ../../workspace.sh || exit 2

declare -A needs=(
  [directories]=./examples/sandbox
  [tools]=./examples/kv
)
run_programs "$checkout" "${@:2}"
