#!/bin/bash
# run.sh CHECKOUT [PROGRAM...]: runs all programs here, or the named ones, against a checkout. See ../../workspace.sh.
set -u
checkout=$(cd "${1:?usage: run.sh CHECKOUT [PROGRAM...]}" && pwd) || exit 2
cd "$(dirname "${BASH_SOURCE[0]}")" && . ../../workspace.sh || exit 2

declare -A needs=([clusterdata]=)
run_programs "$checkout" "${@:2}"
