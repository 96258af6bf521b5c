# Sourced by each programs/run.sh, in its own folder.

# enter_workspace CHECKOUT DIR: copies the programs into DIR/programs, and makes the go command build them in a copy of the
# checkout's workspace. They then get the checkout's dependencies, and the packages that its tests have compiled.
enter_workspace() {
  cp -RL . "$2/programs" || return
  grep -E '^(module|go) ' go.mod > "$2/programs/go.mod" || return

  sed -E "s,(^|[[:space:]])\.(/[^[:space:]]*)?\$,\1\"$1\2\"," "$1/go.work" > "$2/go.work" || return
  echo 'use ./programs' >> "$2/go.work"
  cp "$1/go.work.sum" "$2/" || return

  export GOWORK=$2/go.work GOFLAGS='-buildvcs=false -trimpath'
}

# launch PROGRAM: the programs that open a node themselves get a network namespace of their own, where the system allows it,
# so that their ports and their pods' addresses are free.
launch() {
  if [[ $1 = */clusterdata || $1 = */routes ]] && unshare -rn ip link set lo up > /dev/null 2>&1; then
    unshare -rn sh -c 'ip link set lo up && exec "$0"' "$1"
  else
    "$1"
  fi
}

# run_programs CHECKOUT [PROGRAM...]: runs all programs of the associative array "needs", or the named ones. The array has the
# packages of the checkout that each program finds in $BIN. Runs with the same $RELEASED_BIN link each of those only once.
run_programs() {
  local checkout=$1 p needed= failed= began
  shift
  [ $# -gt 0 ] || set -- "${!needs[@]}"

  tmp=$(mktemp -d) || return 2
  trap 'rm -rf "$tmp"' EXIT
  enter_workspace "$checkout" "$tmp" || return 2

  export RELEASED=${PWD%/*} BIN=${RELEASED_BIN:-$tmp/bin}
  for p; do needed+=" ${needs[$p]}"; done
  [ -z "${needed// /}" ] || go build -C "$checkout" -ldflags="-s -w" -o "$BIN/" $needed || return 1

  began=$SECONDS
  for p; do
    go build -C "$tmp/programs" -ldflags="-s -w" -o "$tmp/$p" "./$p" || return 1

    if TMPDIR=$tmp launch "$tmp/$p" > "$tmp/$p.log" 2>&1; then
      sed -n "s/^left out/$p: &/p" "$tmp/$p.log"
    else
      echo "$p has failed:"
      tail -n 60 "$tmp/$p.log" | cut -c1-700
      failed="$failed $p"
    fi
  done
  echo "programs of ${RELEASED##*/}: $#, run in $((SECONDS - began)) s, failed:${failed:- none}"
  [ -z "$failed" ]
}
