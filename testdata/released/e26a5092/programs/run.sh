#!/bin/bash
# run.sh CHECKOUT [PROGRAM...]: builds the checkout's orchestrator, and runs all programs here, or the named ones, against it.
# They were written against commit e26a5092 and check their own results; they are to go on working without a change.
# Exits 0 if all did; the last line counts. Nothing is written but to a temporary folder and Go's caches.
set -u
checkout=$(cd "${1:?usage: run.sh CHECKOUT [PROGRAM...]}" && pwd) || exit 2
shift
tmp=$(mktemp -d) || exit 2
trap 'rm -rf "$tmp"' EXIT
cd "$(dirname "${BASH_SOURCE[0]}")" || exit 2
. ../../workspace.sh && enter_workspace "$checkout" "$tmp" || exit 2

export RELEASED=${PWD%/*} ORCHESTRATOR=${RELEASED_BIN:-$tmp}/orchestrator
go build -C "$checkout" -ldflags="-s -w" -o "$ORCHESTRATOR" ./examples/orchestrator || exit 1

[ $# -gt 0 ] || set -- commands directories
failed=
began=$SECONDS
for p; do
  go build -C "$tmp/programs" -ldflags="-s -w" -o "$tmp/$p" "./$p" || exit 1

  if TMPDIR=$tmp "$tmp/$p" > "$tmp/$p.log" 2>&1; then
    sed -n "s/^left out/$p: &/p" "$tmp/$p.log"
  else
    echo "$p has failed:"
    tail -n 60 "$tmp/$p.log" | cut -c1-700
    failed="$failed $p"
  fi
done
echo "programs of e26a5092: $#, run in $((SECONDS - began)) s, failed:${failed:- none}"
[ -z "$failed" ]
