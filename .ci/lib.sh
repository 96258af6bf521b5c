# What the scripts in .ci share. Sourced, from the root of the repository.
set -euo pipefail
shopt -s inherit_errexit
. .ci/modules.sh
. .ci/verdicts.sh
export CI=${CI:-true}
export CLUSTERPARTS_STRICT=1 # a test fails if it lacks a program or a right; see internal/testing/need
export PATH=$PATH:$(go env GOPATH)/bin
# -trimpath lets all checkouts share the build cache. go test need not vet, since the gate has a step for that.
export GOFLAGS='-buildvcs=false -trimpath -vet=off'
lint_version=v2.15.0
actionlint_version=v1.7.12
root=$PWD
cores=$(nproc)
cache_dir=${XDG_CACHE_HOME:-$HOME/.cache}/clusterparts

# Steps

# prepare: a folder that ends with the script, and the program of .ci/gate in it.
prepare() {
	scratch=$(mktemp -d)
	declare -gA background=()
	trap 'for group in "${background[@]}"; do kill -- "-$group" 2>/dev/null || true; done; rm -rf "$scratch"' EXIT
	mkdir "$scratch"/{results,patterns,reasons}
	go build -C .ci/gate -o "$scratch/gate" .
}

gate() { "$scratch/gate" "$@"; }

# define NAME DESCRIPTION COMMAND...: a step. The words of the command must hold no spaces.
step_names=()
declare -A step_descriptions step_commands
define() {
	[[ $(printf %s "${@:3}") != *' '* ]] || fail "a word of the step $1 has a space"
	step_names+=("$1")
	step_descriptions[$1]=$2
	step_commands[$1]=${*:3}
}

list_steps() {
	local name
	for name in "${step_names[@]}"; do printf '%-28s %s\n' "$name" "${step_descriptions[$name]}"; done
}

check_step_names() { # NAME...
	local name
	for name; do [ -n "${step_commands[$name]:-}" ] || usage_error "there is no step $name; see $0 -list"; done
}

# step NAME: runs it, and notes its verdict for finish. Never call it in a condition: bash would ignore set -e within.
step() {
	local file=${1//\//-} from=$SECONDS status
	local results=$scratch/results/$file patterns=$scratch/patterns/$file
	local -x NOT_RUN_FILE=$scratch/reasons/$file
	printf '\n== %s: %s\n' "$1" "${step_descriptions[$1]}"

	set +e
	(set -e && ${step_commands[$1]})
	(judge_step $?)
	status=$?
	set -e

	if [ $status = 0 ]; then
		printf '== %s: %ss\n' "$1" $((SECONDS - from))
	elif [ $status = $not_run_status ] && [ -s "$NOT_RUN_FILE" ]; then
		printf '== %s NOT RUN: %s\n' "$1" "$(<"$NOT_RUN_FILE")" | tee -a "$scratch/not-run"
	else
		printf '== %s FAILED after %ss\n' "$1" $((SECONDS - from))
		echo "$1" >>"$scratch/failed"
	fi
}

# start NAME...: steps that run one after the other beside the following ones, until await with the first NAME shows their output.
# They get a process group of their own, so that they end with the script. They keep its priority: at a lower one they starve on a
# busy machine, and an ordinary user cannot raise it again.
start() {
	local name
	set -m
	for name; do step "$name"; done >"$scratch/$1.log" 2>&1 </dev/null &
	background[$1]=$!
	set +m
}

await() { # NAME
	wait "${background[$1]}" || echo "$1" >>"$scratch/failed"
	unset "background[$1]"
	cat "$scratch/$1.log"
}

has_failed() { [ -e "$scratch/failed" ]; }

# finish: lists the skipped and the failed tests, and ends the script unless each step has passed.
finish() {
	local results
	echo
	results=$(find "$scratch/results" -type f)
	if [ -n "$results" ] && ! gate summary $results; then
		echo skips >>"$scratch/failed"
		go clean -testcache # it would repeat the skip when the tool is there
	fi

	[ ! -e "$scratch/not-run" ] || cat "$scratch/not-run"
	if has_failed; then
		echo "$0 FAILED after ${SECONDS}s: $(xargs <"$scratch/failed")"
		exit 1
	fi
	[ ! -e "$scratch/not-run" ] || not_run "$(cut -d' ' -f2 "$scratch/not-run" | xargs); nothing else failed in ${SECONDS}s"
	echo "$0 passed in ${SECONDS}s"
}

# in_parallel COMMAND ITEM...: the command for each item, $cores at a time, even after one has failed. It counts
# the passes, since a job that is killed reports nothing.
in_parallel() {
	local item passes
	[ $# -gt 1 ] || fail "$1 has nothing to check"
	passes=$(mktemp -p "$scratch")
	for item in "${@:2}"; do
		while [ "$(jobs -rp | wc -l)" -ge "$cores" ]; do sleep 0.1; done
		{ "$1" "$item" && echo "$item" >>"$passes"; } &
	done
	wait
	[ "$(wc -l <"$passes")" = $(($# - 1)) ]
}

# Tools and modules

# with_more_memory COMMAND...: Go's compiler and linker take a fifth less CPU if they collect less garbage.
with_more_memory() { GOGC=400 GOMEMLIMIT=6GiB "$@"; }

# The optional programs that come from Debian, as PROGRAM:PACKAGE.
debian_programs=(
	busybox:busybox-static chattr:e2fsprogs chromium:chromium curl:curl dig:dnsutils drill:ldnsutils etcdctl:etcd-client ip:iproute2
	iptables:iptables kdig:knot-dnsutils mkfs.ext4:e2fsprogs mkfs.xfs:xfsprogs musl-gcc:musl-tools newuidmap:uidmap nft:nftables
	nghttp:nghttp2-client openssl:openssl pebble:pebble skopeo:skopeo sysctl:procps llvm-mc:llvm xxd:xxd mkfs.btrfs:btrfs-progs
	bash:bash fallocate:util-linux getent:libc-bin ldd:libc-bin mount:mount tar:tar umount:mount unshare:util-linux
	node:nodejs npm:npm promtool:prometheus
)

optional_programs() { printf '%s\n' "${debian_programs[@]%:*}" crun runc docker-registry; }

install_tools() {
	if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
		local want=() bin
		# Installing prometheus would start its server. Since Debian 13, promtool is a package of its own.
		command -v promtool >/dev/null || extract_program promtool 2>/dev/null || extract_program promtool prometheus
		for bin in "${debian_programs[@]}"; do
			command -v "${bin%%:*}" >/dev/null || want+=("${bin##*:}")
		done
		if ldd "$(command -v busybox)" >/dev/null 2>&1; then want+=(busybox-static); fi
		if [ ${#want[@]} -gt 0 ]; then
			apt-get update -q >/dev/null
			DEBIAN_FRONTEND=noninteractive apt-get install -y -q "${want[@]}" >/dev/null
		fi
		command -v docker-registry >/dev/null || extract_program docker-registry
		{ command -v crun && command -v runc; } >/dev/null || install_runtimes
	fi
}

# The tests of containers are written against conda-forge's crun and runc, which are years newer than Debian's.
install_runtimes() {
	local dir
	dir=$(go env GOPATH)
	command -v micromamba >/dev/null || not_run "install crun and runc, or micromamba"
	micromamba create -q -y -p "$dir/runtimes" -c conda-forge crun runc >/dev/null
	mkdir -p "$dir/bin" && ln -sf "$dir/runtimes/bin/"{crun,runc} "$dir/bin/"
}

install_packages() { # PACKAGE...
	need_debian_root
	apt-get update -q >/dev/null
	DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@" >/dev/null
}

# The packages that Debian recommends would register the emulators with the kernel.
install_emulators() { command -v qemu-aarch64 >/dev/null || install_packages qemu-user; }

install_kubernetes() {
	need_debian_root
	need_programs micromamba
	bench/peers/build kubernetes containerd kube-addons
}

# extract_program NAME: takes the program from Debian's package of that name, whose installation would start a server.
extract_program() ( # PROGRAM [PACKAGE]
	cd "$scratch"
	apt-get update -q >/dev/null
	apt-get download -q "${2:-$1}" >/dev/null 2>&1 || exit
	dpkg -x "${2:-$1}"_*.deb "$1"
	install -D "$1/usr/bin/$1" "$(go env GOPATH)/bin/$1"
)

# The folders of the modules in go.work, and of the others: the gate, bench and the official suites.
workspace_modules() { go list -m -f '{{.Dir}}' | xargs realpath --relative-to="$root"; }
other_modules() { modules | grep -vxFf <(workspace_modules); }

each_module() { in_folders "$(modules)" "$@"; } # COMMAND...

in_folders() { # FOLDERS COMMAND...
	local dir status=0
	[ -n "$1" ] || fail "there is no folder for ${*:2}"
	for dir in $1; do (cd "$dir" && "${@:2}") || { echo "failed in $dir" && status=1; }; done
	return $status
}

fault_patches() { git ls-files "$@" | grep 'testdata/faults/.*\.patch$'; } # PATH...

# Packages, as folders

# The official suites link Kubernetes' client libraries or etcd, and have steps of their own.
gateway_suite=service/gateway/conformance
etcd_suite=raftstore/etcdapi/conformance
install_test=.ci/gate/install

matching() { grep -E "$@" || [ $? = 1 ]; } # grep that may find nothing

# ordinary_packages: those of the folders on stdin that have tests, and no step of their own.
ordinary_packages() {
	local dir
	matching -vx "$gateway_suite|$etcd_suite|$install_test|testdata/.*" | while read -r dir; do
		if compgen -G "$dir/*_test.go" >/dev/null; then echo "$dir"; fi
	done
}

# in_workspace, outside_workspace: those of the folders on stdin that are, or are not, in a module of go.work.
in_workspace() { matching -vx "($(other_modules | paste -sd'|')|testdata)(/.*)?"; }
outside_workspace() { matching -x "($(other_modules | paste -sd'|'))(/.*)?"; }

# Tests

# go_test ARG...: go test, whose results and -run pattern go into the verdict of the step.
go_test() {
	local arg previous=
	for arg; do
		if [[ $previous = -run || $arg = -run=* ]]; then expect_tests "${arg#-run=}"; fi
		previous=$arg
	done

	command go test "$@" -json 2>&1 | gate report "$results"
}

test_package() { go_test -C "$1" . "${@:2}"; } # DIR FLAG...

# readme_commands: the two lines of the README's first block.
readme_commands() { grep -m1 -A2 '^```sh' README.md | sed '1d; s/ *#.*//'; }

# readme_all_modules: the README's command for the tests of all modules.
readme_all_modules() {
	paste -sd' ' README.md | grep -oE 'go test -short( -[^ ]+)* work' | sed -n 1p ||
		fail "the README has no command that tests all modules"
}

# link_programs DIR PROGRAM...: makes a folder for PATH with Go, the basic programs and these.
link_programs() {
	local program
	mkdir -p "$1"
	for program in go $(grep -v '^#' .ci/basic-programs) "${@:2}"; do ln -sf "$(type -P "$program")" "$1/"; done
}

# readme_tests: the README's two test commands as they stand, with a PATH that has only the basic programs. Without the C
# compiler, Go would compile everything a second time. Both commands get the same environment, so the second one finds
# its results in go test's cache.
readme_tests() {
	local all main line bin
	all=$(readme_all_modules)
	main=$(readme_commands | tail -n 1 | grep 'go test ') || fail "the README's second command is not go test"

	# go test's cache knows a PATH by its name.
	bin=$cache_dir/path-$(cksum <.ci/basic-programs | cut -d' ' -f1)
	link_programs "$bin" gcc as ld

	for line in "$all" "$main"; do
		echo "$line"
		PATH=$bin CLUSTERPARTS_STRICT= GOGC=400 sh -c "$line -json" 2>&1 | gate report "$results"
	done
}

# With a scale, -short makes tests smaller, but scale.Gate skips none.
short_without_skips=CLUSTERPARTS_SCALE=${CLUSTERPARTS_SCALE:-0.1}

as_nobody=()
[ "$(id -u)" != 0 ] || as_nobody=(setpriv --reuid=65534 --regid=65534 --clear-groups env HOME=/tmp TMPDIR=/tmp)

# ordinary_user DIR...: tests that want privileges, as an ordinary user, who has to make a user namespace for them.
ordinary_user() (
	copy=$(mktemp -d)
	trap 'rm -rf "$copy"' EXIT
	git ls-files -z | tar -c --null --ignore-failed-read -T - | tar -x -C "$copy"
	for dir; do
		go test -C "$dir" -c -ldflags=-w -o "$copy/$dir/as-user.test" .
		chmod -R a+rX "$copy"
		go tool test2json -p "$dir" "${as_nobody[@]}" env -C "$copy/$dir" "$short_without_skips" \
			./as-user.test -test.short -test.v=test2json | tee "$copy/events" | gate report "$results"
		check_tests_ran "$copy/events"
		echo "$dir passed as an ordinary user"
	done
)
