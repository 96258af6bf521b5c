#!/bin/bash
# run.sh CHECKOUT [PROGRAM...]: builds and runs all programs here, or the named ones, against a checkout of clusterparts. They were
# written against commit d18717c and check their own results; they are to go on working without a change. Exits 0 if all did; the
# last line counts. Nothing is written but to a temporary folder and Go's caches. Each program gets a network namespace of its own
# where the system lets it; else they run one after the other, on the loopback interface.
set -u
checkout=$(cd "${1:?usage: run.sh CHECKOUT [PROGRAM...]}" && pwd) || exit 2
shift
tmp=$(mktemp -d) || exit 2
trap 'rm -rf "$tmp"' EXIT
mkdir "$tmp/bin" "$tmp/log" "$tmp/tools" "$tmp/tmp"
cd "$(dirname "${BASH_SOURCE[0]}")" || exit 2
export RELEASED=${PWD%/*} TOOLS=${RELEASED_BIN:-$tmp/tools}
. ../../workspace.sh && enter_workspace "$checkout" "$tmp" || exit 2

failed=""; n=0; tests=""; mains=""
[ $# = 0 ] && set -- */
for d in "$@"; do
  p=${d%/}; [ "$p" = internal ] && continue
  n=$((n+1)); if ls "$p"/*_test.go >/dev/null 2>&1; then tests="$tests $p"; else mains="$mains $p"; fi
done
build() { "${@:2}" > "$tmp/log/$1" 2>&1 || { echo "$1 does not build:"; grep -v '^go: downloading' "$tmp/log/$1" | head -12; failed="$failed $1"; }; }
if [[ "$mains " == *" tools "* ]]; then # the program "tools" runs the checkout's own
  build examples go build -C "$checkout" -ldflags="-s -w" -o "$TOOLS/" ./examples/{firewall,gateway,kv,members,paas,place,resolve,vip} \
    ./raftstore/etcdapi/etcdkv
fi

[ -z "$mains" ] || go build -C "$tmp/programs" -ldflags="-s -w" -o "$tmp/bin/" $(printf './%s ' $mains) 2> /dev/null || # all at once, else one by one, to tell which
  for p in $mains; do build "$p" go build -C "$tmp/programs" -ldflags="-s -w" -o "$tmp/bin/$p" "./$p"; done
for p in $tests; do build "$p" go test -C "$tmp/programs" -vet=off -ldflags="-s -w" -c -o "$tmp/bin/$p" "./$p"; done

if unshare -rn ip link set lo up >/dev/null 2>&1; then at_once=3; else at_once=1; fi
run() {
  export TMPDIR=$tmp/tmp
  if [ $at_once = 1 ]; then timeout 55 "$tmp/bin/$1"; else timeout 55 unshare -rn sh -c "ip link set lo up && exec '$tmp/bin/$1'"; fi > "$tmp/log/$1" 2>&1
  echo $? > "$tmp/log/$1.rc"
}
shopt -s nullglob
began=$SECONDS
for b in "$tmp"/bin/*; do
  while [ "$(jobs -rp | wc -l)" -ge $at_once ]; do wait -n; done
  run "$(basename "$b")" &
done
wait
for b in "$tmp"/bin/*; do
  p=$(basename "$b"); rc=$(cat "$tmp/log/$p.rc")
  [ "$rc" = 0 ] || { echo "$p ended with $rc:"; tail -5 "$tmp/log/$p" | cut -c1-700; failed="$failed $p"; }
done
echo "programs of d18717c: $n, run in $((SECONDS-began)) s, failed:${failed:- none}"
[ -z "$failed" ]
