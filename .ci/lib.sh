# What .ci/run and .ci/nightly share. Sourced, from the root of the repository.
set -euo pipefail
export CI=${CI:-true}
export PATH=$PATH:$(go env GOPATH)/bin
# -trimpath lets all checkouts share the build cache. Test results are never cached, since each run draws new seeds.
export GOFLAGS="${GOFLAGS:-} -buildvcs=false -trimpath -count=1"
lint_version=v2.15.0
vuln_version=v1.9.0
apidiff_version=v0.0.0-20261121134650-e1094eeca1b5
began=$SECONDS
root=$PWD

# step NAME COMMAND...: runs it, says how long it took, and which step failed.
step() {
	local name=$1 from=$SECONDS
	shift
	printf '\n== %s\n' "$name"
	"$@" || { printf '== %s FAILED after %ss\n' "$name" $((SECONDS - from)); exit 1; }
	printf '== %s: %ss\n' "$name" $((SECONDS - from))
}

# step_in_background NAME COMMAND...: a step that runs beside the following ones, until await_background shows its output.
# Each gets a process group of its own, so that it ends with the script.
background_pids=() background_logs=()
step_in_background() {
	background_logs+=("$(mktemp)")
	set -m
	step "$@" >"${background_logs[-1]}" 2>&1 </dev/null &
	background_pids+=($!)
	set +m
	trap 'kill -- "${background_pids[@]/#/-}" 2>/dev/null || true; rm -f "${background_logs[@]}"' EXIT
}

await_background() {
	local pid status=0
	for pid in "${background_pids[@]}"; do wait "$pid" || status=$?; done
	trap - EXIT
	cat "${background_logs[@]}"
	rm -f "${background_logs[@]}"
	background_pids=() background_logs=()
	[ $status = 0 ] || exit 1
}

# Many tests wait in real time, so more packages run at once than there are cores.
packages_at_once=$(($(nproc) + 1))

# The main module and the nested ones, one folder a line; bench/peers build the peers, in bench alone.
modules() { git ls-files '*go.mod' | grep -v -e '^bench/peers/' -e 'testdata/' | xargs -n1 dirname; }

each_module() { # COMMAND...: in every module's folder
	local m
	for m in $(modules); do (cd "$m" && "$@") || return 1; done
}

nested() { # COMMAND...: in every nested module's folder
	local m
	for m in $(modules | grep -vx .); do (cd "$m" && "$@") || return 1; done
}

# The packages called conformance have steps of their own: they wait much, and they link Kubernetes' client libraries or etcd,
# which only .ci/nightly compiles a second time for -race.
conformance_dir=service/gateway/conformance

without_conformance() { # COMMAND...: with the module's other packages that have tests as its last arguments
	local packages
	packages=$(go list -f '{{if and (ne .Name "conformance") (or .TestGoFiles .XTestGoFiles)}}{{.ImportPath}}{{end}}' ./...) || return 1
	[ -z "$packages" ] || "$@" $packages
}

etcd_conformance() { go test -C raftstore/etcdapi/conformance "$@" .; } # FLAG...

# with_etcd_tools COMMAND...: with etcdctl 3.7, kube-apiserver and kubectl.
with_etcd_tools() { bench/peers/build etcd-tools && CLUSTERPARTS_ETCD_TOOLS=$root/bench/.peers/etcd-tools "$@"; }

conformance() { go test -C "$conformance_dir" "$@" .; } # FLAG...

# The ordinary user may be unable to read the module cache, and gets a copy of the CRDs.
conformance_as_ordinary_user() {
	local dir status=0
	[ "$(id -u)" = 0 ] || { echo "all of this ran as an ordinary user"; return 0; }
	dir=$(mktemp -d)
	cp "$(go list -C "$conformance_dir" -m -f '{{.Dir}}' sigs.k8s.io/gateway-api)"/config/crd/experimental/*.yaml "$dir" &&
		conformance -c -ldflags=-w -o "$dir/as-user.test" && chmod -R a+rX "$dir" &&
		(cd "$dir" && setpriv --reuid=65534 --regid=65534 --clear-groups env HOME=/tmp TMPDIR=/tmp ./as-user.test -crds .) || status=1
	rm -rf "$dir"
	return $status
}

install_tools() {
	if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
		local want=() bin
		for bin in nft:nftables ip:iproute2 curl:curl dig:dnsutils kdig:knot-dnsutils drill:ldnsutils musl-gcc:musl-tools chromium:chromium \
			nghttp:nghttp2-client openssl:openssl etcdctl:etcd-client; do
			command -v "${bin%%:*}" >/dev/null || want+=("${bin##*:}")
		done
		if [ ${#want[@]} -gt 0 ]; then
			apt-get update -q >/dev/null && DEBIAN_FRONTEND=noninteractive apt-get install -y -q "${want[@]}" >/dev/null
		fi
	fi
	golangci-lint version 2>/dev/null | grep -q "${lint_version#v}" ||
		go install "github.com/golangci/golangci-lint/v2/cmd/golangci-lint@$lint_version"
	command -v apidiff >/dev/null || go install "golang.org/x/exp/cmd/apidiff@$apidiff_version"
	command -v govulncheck >/dev/null || go install "golang.org/x/vuln/cmd/govulncheck@$vuln_version"
}

check_format() {
	local bad
	bad=$(gofmt -l $(git ls-files '*.go'))
	[ -z "$bad" ] || { echo "gofmt would change:"; echo "$bad"; return 1; }
}

check_tidy() { # go.mod and go.sum are what go mod tidy makes
	local m
	for m in $(modules); do (cd "$m" && go mod tidy -diff) || return 1; done
}

fault_patches() { git ls-files "$@" | grep 'testdata/faults/.*\.patch$'; } # PATH...

# The commit that changes the lines of a planted fault also updates its patch.
check_faults_apply() { fault_patches . | xargs -n1 sh -c 'git apply --check "$0" || { echo "$0 is out of date"; exit 1; }'; }

# The exported API has only grown since the release. apidiff exits with 0 whatever it finds, so its output decides.
check_api() {
	local dir module changes
	for dir in . prom; do
		module=$(cd "$dir" && go list -m)
		mkdir -p .cache && gunzip <"testdata/released/${module##*/}.export.gz" >.cache/released.export || return 1
		changes=$(cd "$dir" && apidiff -m -incompatible "$root/.cache/released.export" "$module" 2> >(grep -v '^Ignoring internal' >&2)) || return 1
		changes=$(sed '\,^- \(package .*\|\.\)/examples/,d' <<<"$changes") # commands cannot be imported
		[ -z "$changes" ] || { printf 'incompatible changes in %s:\n%s\n' "$module" "$changes"; return 1; }
	done
}

# race: every module's tests under the race detector. Packages with bubbles of testing/synctest run on one P: in
# Go 1.26 the detector's runtime crashes now and then where timers of one bubble fire on several
# ("ThreadSanitizer: CHECK failed", or SIGSEGV; eight goroutines with time.NewTimer(0) are enough).
race() { race_with_bubbles && race_without_bubbles; }

race_with_bubbles() { # -FLAG=VALUE...
	local bubbles
	bubbles=$(packages_with_bubbles) && race_of -cpu=1 "$@" $bubbles && nested without_conformance race_of -cpu=1 "$@"
}

race_without_bubbles() { # -FLAG=VALUE...
	local bubbles rest
	bubbles=$(packages_with_bubbles) && rest=$(go list ./... | grep -vxF "$bubbles") && race_of "$@" $rest
}

# These packages start the same clusters and data planes hundreds of times, or only compute, and the detector makes that five times
# as slow. The gate runs all their tests without it, and races every third; .ci/nightly races all.
race_sampled="bench cluster cluster/kerneltest cluster/workload examples/kv examples/place examples/quickstart
	membership membership/internal/scenarios netpolicy netpolicy/zones raftstore raftstore/client raftstore/internal/scenarios
	raftstore/wal scheduler service service/gateway service/proxy"
race_offset=$((${CLUSTERPARTS_SEED:-$RANDOM} % 3))

with_race_sample() { # COMMAND: with a flag that skips the other two thirds
	local dir others=() sampled=() skipped
	for dir in $race_sampled; do sampled+=(":(glob)$dir/*_test.go") && others+=(":(exclude,glob)$dir/*_test.go"); done
	echo "every third test of the costly packages; CLUSTERPARTS_SEED=$race_offset selects the same"
	skipped=$(test_names "${sampled[@]}" | awk "NR % 3 != $race_offset" | grep -vxFf <(test_names '*_test.go' "${others[@]}") | paste -sd'|')
	"$1" -skip="^($skipped)\$"
}

test_names() { git grep -hoP '^func \KTest\w+' -- "$@" | sort -u; } # PATHSPEC...

packages_with_bubbles() {
	go list $(git grep -lE '"testing/synctest"' -- '*.go' | grep -v -e ^bench/ -e ^prom/ -e "^$conformance_dir/" -e ^raftstore/etcdapi/ -e testdata/ |
		xargs -n1 dirname | sort -u | sed 's,^,./,')
}

# race_of -FLAG=VALUE… PACKAGE…: go test -race. Two faults outside this project fail it now and then: the detector's own crash
# (above), and raft 1.8's unlocked read of a peer whose address changes (see race.suppressions). If the output shows nothing
# else, the failed packages run again, at most twice, and must pass then.
race_of() {
	local out try flags=()
	while [[ $1 = -* ]]; do flags+=("$1") && shift; done
	out=$(mktemp)
	for try in 1 2 3; do
		GORACE="suppressions=$root/.ci/race.suppressions atexit_sleep_ms=0" go test -race -vet=off -timeout=60m -p "$packages_at_once" "${flags[@]}" "$@" 2>&1 | tee "$out" && { rm -f "$out"; return 0; }
		not_ours "$out" || break
		set -- $(grep -aoE '^FAIL[[:space:]]+github.com/[^[:space:]]+' "$out" | awk '{print $2}' | sort -u)
		[ $# -gt 0 ] || break
		echo "once more, for a fault that is not ours: $*"
	done
	rm -f "$out"
	return 1
}

# not_ours FILE: each failed package shows one of these two faults, and each reported race is raft's.
not_ours() {
	awk '
		/WARNING: DATA RACE/ { races++ }
		/^[[:space:]]*github.com\/hashicorp\/raft\.updateLastAppended/ { known++; here = 1 }
		/ThreadSanitizer: CHECK failed/ { here = 1 }
		/^panic: |panic: runtime error/ { bad = 1 }
		/^FAIL[[:space:]]+github.com/ { if (!here) bad = 1; here = 0 }
		/^ok[[:space:]]/ { here = 0 }
		END { exit bad || races != known }' "$1"
}

# The portable packages build on other systems too.
cross_vet() {
	local target parts
	parts=$(go list ./... | grep -v -e /examples/ -e /internal/nstest)
	for target in darwin/arm64 windows/amd64 linux/arm64; do
		GOOS=${target%/*} GOARCH=${target#*/} CGO_ENABLED=0 go vet $parts || { echo "vet for $target failed"; return 1; }
	done
}

# Known vulnerabilities in linked modules, if the database can be reached: govulncheck's status 3 is a finding.
vulnerabilities() {
	local out status=0
	out=$(govulncheck ./internal/retry 2>&1) || status=$? # it loads all packages before it asks the database, so try a small one
	if [ $status != 0 ] && [ $status != 3 ]; then
		echo "not checked, the database cannot be reached from here: $(tail -n 1 <<<"$out")"
		return 0
	fi
	each_module govulncheck ./...
}

# bench ARG…: runs the rows, with the peers built; peers that cannot be built leave rows unjudged (status 2).
bench() {
	local bin
	bin=$(mktemp)
	(cd bench && peers/build && go build -o "$bin" . && "$bin" "$@")
	local status=$?
	rm -f "$bin"
	return $status
}

# as_kube WORK COUNT PACKAGE: what Kubernetes' own code makes of so many fresh random clusters (judge: kube-scheduler; worlds: the
# endpoint slice controller and kube-proxy; policies: the API server's validation, and Cyclonus; workloads: the controllers
# of Deployments and the other kinds), against what the package does.
as_kube() {
	local cases
	cases=$(mktemp)
	bench/peers/build kube && bench/.peers/kube "$1" "$2" "$(date +%s)" >"$cases" &&
		CLUSTERPARTS_KUBE=$cases go test -count=1 -run TestAsKube -v "$3"
	local status=$?
	rm -f "$cases"
	return $status
}

# fuzz TIME: each target for so long, two at a time, its saved corpus first.
fuzz() {
	local dir status=0
	dir=$(mktemp -d)
	export -f build_fuzz_targets fuzz_one
	git grep -l '^func Fuzz' -- '*_test.go' | xargs -n1 dirname | sort -u |
		xargs -P2 -n1 bash -c 'build_fuzz_targets "$0" "$1" || exit 255' "$dir" >>"$dir/targets" && [ -s "$dir/targets" ] &&
		xargs -P2 -n3 bash -c 'fuzz_one "$@" || exit 255' "$1" <"$dir/targets" || status=1
	rm -rf "$dir"
	return $status
}

# build_fuzz_targets DIR PACKAGE: builds the package's binary in DIR, and prints the arguments of fuzz_one for each target.
build_fuzz_targets() {
	local bin=$1/${2//[.\/]/-}.test
	(cd "$2" && go test -c -vet=off -ldflags=-w -fuzz . -o "$bin" . >&2) || return 1
	grep -hoE '^func Fuzz[A-Za-z0-9_]*' "$2"/*_test.go | sed "s,^func ,$bin $2 ,"
}

# fuzz_one BINARY PACKAGE TARGET, for the time in $0: where nothing failed but the clock of the fuzzing engine, it tries again.
# The engine now and then reports its own end as a failure, in the words "context deadline exceeded" and without an input
# (https://go.dev/issue/75804); an input that fails is always written to testdata and named.
fuzz_one() {
	local out try
	out=$(mktemp)
	for try in 1 2 3; do
		(cd "$2" && "$1" -test.run '^$' -test.fuzz "^$3\$" -test.fuzztime "$0" -test.fuzzminimizetime 10x -test.parallel 1 \
			-test.fuzzcachedir "$(go env GOCACHE)/fuzz/github.com/clusterparts/clusterparts/$2") >"$out" 2>&1 &&
			{ rm -f "$out"; echo "fuzzed $2 $3 $0"; return 0; }
		grep -q '^    context deadline exceeded$' "$out" && ! grep -q 'Failing input written' "$out" || break
		echo "once more, the engine ended late: $2 $3"
	done
	cat "$out"
	rm -f "$out"
	echo "$2 $3"
	return 1
}

# The quickstart: as root with the kernel's rules, as an ordinary user, and in user space.
quickstart() { # TIMES
	local bin i mode
	bin=$(mktemp -d)
	chmod 755 "$bin"
	go build -o "$bin/quickstart" ./examples/quickstart
	for mode in kernel userspace; do
		for i in $(seq "$1"); do "$bin/quickstart" -mode "$mode" >"$bin/out" 2>&1 || { cat "$bin/out"; return 1; }; done
		tail -n 3 "$bin/out"
	done
	if [ "$(id -u)" = 0 ]; then
		(cd / && setpriv --reuid=65534 --regid=65534 --clear-groups env HOME=/tmp TMPDIR=/tmp "$bin/quickstart" >"$bin/out" 2>&1) ||
			{ cat "$bin/out"; return 1; }
		echo "as an ordinary user:"
		tail -n 3 "$bin/out"
	fi
	rm -rf "$bin"
}

# The tests that want privileges, as an ordinary user, who has to make a user namespace for them.
ordinary_user() { # PACKAGE...
	local dir pkg
	[ "$(id -u)" = 0 ] || { echo "all of this ran as an ordinary user"; return 0; }
	dir=$(mktemp -d)
	chmod 755 "$dir"
	git archive HEAD | tar -x -C "$dir"
	for pkg in "$@"; do
		go test -c -ldflags=-w -o "$dir/$pkg/as-user.test" "./$pkg" || return 1
		(cd "$dir/$pkg" && setpriv --reuid=65534 --regid=65534 --clear-groups env HOME=/tmp TMPDIR=/tmp ./as-user.test -test.short) ||
			{ echo "$pkg failed as an ordinary user"; return 1; }
	done
	rm -rf "$dir"
}

finish() { printf '\nall of %s passed in %ss\n' "$1" $((SECONDS - began)); }
