# Fuzzing of the decoders and parsers.
define all 'all fuzz targets' fuzz_affected
define edited 'the targets that the edits since BASE can affect' fuzz_affected "$base"

fuzz_targets() { git grep -oP '^func \KFuzz\w*' -- '*_test.go' | sed -E 's,^([^/]*:),./\1,; s,/[^/]*:,:,'; } # as DIR:NAME

# The targets share 40 minutes, which leaves time to compile them. None gets more than five minutes. In reverse order, the
# parts come before cluster.
fuzz_affected() { # [BASE]
	local targets seconds
	gate affected "$@" >"$scratch/affected"
	targets=$(fuzz_targets | sort -r | awk -F: 'FILENAME != "-" { affected[$0]; next } $1 in affected' "$scratch/affected" -)
	[ -n "$targets" ] || not_run "no affected package has a fuzz target"

	seconds=$((40 * 60 * cores / $(wc -l <<<"$targets")))
	FUZZTIME=${FUZZTIME:-$((seconds < 300 ? seconds : 300))s} in_parallel fuzz_target $targets
}

# Where nothing failed but the clock of the fuzzing engine, it tries again. The engine now and then reports its own end as a
# failure, in the words "context deadline exceeded" and without an input (https://go.dev/issue/75804); an input that fails is always
# written to testdata and named. If the known inputs took all the time, the next try is limited by the number of inputs instead.
fuzz_target() { # DIR:NAME
	local dir=${1%:*} limit=$FUZZTIME out try
	local binary=$scratch/fuzz-${dir//\//-}.test

	# Two builds at once would both compile the same instrumented dependencies.
	with_more_memory flock "$scratch/fuzz.lock" go test -C "$dir" -c -fuzz . -ldflags=-w -o "$binary" . || return 1

	for try in 1 2 3; do
		if out=$(env -C "$dir" "$binary" -test.run '^$' -test.fuzz "^${1#*:}\$" -test.fuzztime "$limit" -test.parallel 1 \
			-test.fuzzminimizetime 10x -test.fuzzcachedir "$cache_dir/fuzz/$dir" 2>&1); then
			if [[ $out != *'execs: '* && $out =~ baseline\ coverage:\ 0/([0-9]+) ]]; then
				limit=$((2 * BASH_REMATCH[1]))x
				continue
			fi

			# The binary also passes if the target is missing or skips.
			[[ $out = *'execs: '[1-9]* ]] || { out+=$'\nno input was generated' && break; }
			echo "fuzzed $1, $(matching -o 'execs: [0-9]+' <<<"$out" | tail -n 1)"
			return
		fi
		[[ $out = *$'\n    context deadline exceeded\n'* && $out != *'Failing input written'* ]] || break
		echo "the engine ended late: $1"
	done
	printf '%s\n%s FAILED\n' "$out" "$1"
	return 1
}
