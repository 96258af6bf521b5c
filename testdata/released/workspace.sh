# Sourced by each programs/run.sh, in its own folder.

# enter_workspace CHECKOUT DIR: copies the programs into DIR/programs, and makes the go command build them in a copy of the
# checkout's workspace. They then get the checkout's dependencies, and the packages that its tests have compiled.
enter_workspace() {
  cp -R . "$2/programs" || return
  grep -E '^(module|go) ' go.mod > "$2/programs/go.mod" || return

  sed -E "s,(^|[[:space:]])\.(/[^[:space:]]*)?\$,\1\"$1\2\"," "$1/go.work" > "$2/go.work" || return
  echo 'use ./programs' >> "$2/go.work"
  cp "$1/go.work.sum" "$2/" || return

  export GOWORK=$2/go.work GOFLAGS='-buildvcs=false -trimpath'
}
