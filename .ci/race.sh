# Tests under the race detector. Sourced after lib.sh.

# These packages of the standard library only calculate, on values of their own. The detector would check each word of
# each TLS handshake, and could find no race of ours there. Their callers stay instrumented.
arithmetic=(crypto/internal/fips140/{bigmod,edwards25519/...,mlkem,nistec/...,sha3} crypto/ecdh)

# Nobody debugs these binaries, and stack traces need no DWARF. Of several -gcflags, the last that matches counts.
race_flags=(-race -ldflags=-w -gcflags=all=-dwarf=false)
for package in "${arithmetic[@]}"; do race_flags+=("-gcflags=$package=-dwarf=false -race=false"); done

# The arithmetic would otherwise allocate without telling the detector, which then blames the memory's former user.
go_for_race() { GOEXPERIMENT=nosizespecializedmalloc with_more_memory go "$@"; }

# race DIR...: all tests of these packages. Each binary is linked once, and its tests run in shards.
#
# The detector takes so much CPU that a test on the real clock could miss a deadline beside a simulation. So the tests
# on the real clock come last, one shard at a time: under the detector a few nodes need a whole core to keep their
# leases.
race() {
	local dirs virtual real status=0
	races=$(mktemp -d -p "$scratch")

	# One command compiles what the packages share. Several would each compile it.
	dirs=$(printf '%s\n' "$@" | in_workspace | sed 's,^,./,')
	[ -z "$dirs" ] || go_for_race list "${race_flags[@]}" -test -export $dirs >/dev/null
	in_parallel link_for_race "$@" || return 1

	virtual=$(find "$races" -name 'virtual-*' | sort)
	real=$(find "$races" -name 'real-*' | sort)
	[ -n "$virtual$real" ] || fail "these packages have no test: $*"

	[ -z "$virtual" ] || in_parallel race_shard $virtual || status=1
	[ -z "$real" ] || cores=1 in_parallel race_shard $real || status=1

	rm -rf "$races"
	return $status
}

# link_for_race DIR: writes the package's binary, and a file for each shard, into a folder of their own.
link_for_race() {
	local folder=$races/${1//\//_}.d shards clock shard n=0
	mkdir "$folder"
	go_for_race test -C "$1" -c "${race_flags[@]}" -o "$folder/binary" . || return 1
	[ -f "$folder/binary" ] || return 0 # all its tests need a build tag

	shards=$(gate shards "$1") || return 1
	[ -n "$shards" ] || return 0 # only benchmarks
	while read -r clock shard; do
		n=$((n + 1))
		echo "$1 $shard" >"$folder/$clock-$n"
	done <<<"$shards"
}

race_shard() { retry_foreign_race run_shard "$1"; } # FILE

# run_shard FILE: a package with bubbles of testing/synctest runs on one P. In Go 1.26 the detector's runtime crashes now
# and then where timers of one bubble fire on several ("ThreadSanitizer: CHECK failed", or SIGSEGV; eight goroutines
# with time.NewTimer(0) are enough).
run_shard() {
	local dir has_bubbles pattern flags=(-test.v=test2json -test.paniconexit0 -test.timeout=50m) began=$SECONDS status=0
	read -r dir has_bubbles pattern <"$1"
	[ "$has_bubbles" = false ] || flags+=(-test.cpu=1)
	[[ $GOFLAGS != *-short* ]] || flags+=(-test.short)

	# Background jobs and test2json ignore these signals, and the processes that a test starts would inherit that.
	local binary=(env --default-signal=INT,QUIT "${1%/*}/binary")

	(cd "$dir" && go tool test2json -p "$dir" "${binary[@]}" "${flags[@]}" "-test.run=$pattern") 2>&1 |
		gate report "$results" || status=1

	echo "$([ $status = 0 ] && echo ok || echo FAIL) $dir, ${1##*/}: $((SECONDS - began))s"
	return $status
}

# retry_foreign_race COMMAND...: two faults outside this project fail a run now and then: the detector's own crash
# (above), and raft's unlocked read of a peer whose address changes (see race.suppressions). If the output shows
# nothing else, the command runs again, at most twice, and must pass then.
retry_foreign_race() {
	local out try status
	for try in 1 2 3; do
		status=0
		out=$(GORACE="suppressions=$root/.ci/race.suppressions atexit_sleep_ms=0" "$@") || status=1
		echo "$out"
		[ $status != 0 ] && is_foreign_race <<<"$out" || break
		[ $try = 3 ] || echo "once more, for a fault that is not ours"
	done
	return $status
}

# is_foreign_race: the output on stdin shows one of these two faults, and each reported race is raft's.
is_foreign_race() {
	awk '
		/WARNING: DATA RACE/ { races++ }
		/^[[:space:]]*github.com\/hashicorp\/raft\.updateLastAppended/ { known++ }
		/ThreadSanitizer: CHECK failed/ { crashed = 1 }
		/^panic: |panic: runtime error/ { ours = 1 }
		END { exit ours || races != known || !(known || crashed) }'
}
